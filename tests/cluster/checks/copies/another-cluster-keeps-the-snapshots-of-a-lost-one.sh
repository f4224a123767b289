#!/usr/bin/env bash
# Clusters can share a destination. A machine that is installed anew, with its old name and settings, leaves the snapshots of the lost
# cluster alone, so that `skiff restore` still finds the newest state: also behind 20 newer snapshots, and behind a clock that was ahead.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
schedule=(--snapshot-schedule-cron '@every 2s' --snapshot-retention 3)
snapshots() { find $STORE -name '*.snapshot*' -printf '%f\n' | sort; }
saved() { grep -ac "saved a snapshot" $D/1.log; }
site 1 "${schedule[@]}"
filled db n1 precious; must volume backup db
await "a snapshot for the volume" 'snapshots | grep volume-change'
must on 1 skiff snapshot save --name early --kubeconfig $D/kc; mv $STORE/early-* $STORE/early-n1-4000000000.snapshot.gz
must k create configmap latest; await "more snapshots" "[ \$(saved) -ge $(($(saved) + 3)) ]"
reinstall 1
snapshots >$D/before; grep -q scheduled $D/before || broken "the lost cluster has saved no scheduled snapshot"

lab start $L 1 server --disable-agent --write-kubeconfig $D/kc "${DESTINATION[@]}" "${schedule[@]}"
await "snapshots of the new cluster" "[ \$(saved) -ge $(($(saved) + 5)) ]"
for _ in $(seq 21); do must on 1 skiff snapshot save --kubeconfig $D/kc; done
reinstall 1
is "snapshots of the lost cluster that were deleted" 0 "$(snapshots | comm -13 - $D/before | wc -l)"
is "scheduled snapshots of the new cluster" '[34]' "$(snapshots | comm -23 - $D/before | grep -c scheduled)"

restore_site
is "an object that the lost cluster's newest snapshot had" configmap/latest "$(k get configmap latest -o name 2>/dev/null)"
is "the volume" precious "$(cat $(directory_of db)/note)"
tally
