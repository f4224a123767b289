#!/usr/bin/env bash
# In a bucket, a copy with the name of the original deletes none of its snapshots. `skiff restore` takes the copy's if the original has
# ended, and asks if both have lived on.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
bucket; site 1 --disable-agent; lab hosts $L 2
listed() { on 0 skiff snapshot list "${DESTINATION[@]:1}" | awk '{ print $3 }' | sort; }
save() { must on $host skiff snapshot save --name $1 --kubeconfig ${LAB_KUBECONFIG:-$D/kc}; }
restore() { rm -rf $D/trial; on 0 skiff restore --step snapshot --token $TOKEN --data-dir $D/trial "${DESTINATION[@]}" "$@" 2>&1; }
restored() { restore "$@" | sed -n 's/^restoring //p'; }
save scheduled; save scheduled; listed >$D/before

must on 2 skiff restore --step snapshot --token $TOKEN --data-dir $D/2 "${DESTINATION[@]}"
background 2 sh -c 'echo $$ >$0; exec "$@"' $D/2.pid skiff server --disable-agent --data-dir $D/2 --node-name n1 --write-kubeconfig $D/kc2 \
  "${DESTINATION[@]}" --snapshot-schedule-cron '@every 1s' --snapshot-retention 1
await "snapshots of the copy" '[ $(grep -ac "deleted an old snapshot at" $D/background.log) -ge 2 ]'
second save copy; lab stop $L 2
must on 2 skiff snapshot prune --keep 1 --data-dir $D/2 "${DESTINATION[@]:1}"
is "snapshots of the original that were deleted" 0 "$(listed | comm -13 - $D/before | wc -l)"
own=$(listed | comm -23 - $D/before)
is "snapshots of the copy" '(copy|scheduled)-n1-[0-9a-z.]+' "$own"
is "the newest while the original has no later one" "$own" "$(restored)"

must k create configmap later; save original
is "the answer once it has" ".*diverged.*" "$(restore)"
is "the choices" 2 "$(restore | grep -cE "^  (original-|$own)")"
is "a named snapshot" 'original-.*' "$(restored --snapshot $(listed | grep original))"
tally
