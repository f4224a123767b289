#!/usr/bin/env bash
# `skiff node remove` refuses a machine that runs, shows what would be lost, and asks. It then restores the local volume elsewhere and removes
# the member, also if it is interrupted and repeated.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
. "$CHECKS/failover/site.bash"
machines 'server server witness' "${DESTINATION[@]}" --volume-backup-schedule-cron never --node-monitor-grace-period 20s; separate_storage
writer db n2; mark db; backup db saved; filled scratch n2 unsaved; pod bare '' 'nodeName: n2'
remove() { on 1 timeout ${LIMIT:-200} skiff node remove --kubeconfig $D/kc1 "$@" 2>&1 </dev/null; }

is "a typing mistake" '.*has no node or server n9' "$(remove n9 --yes)"
is "a running server" '.*was running a moment ago.*' "$(remove n2 --yes)"
lab stop $L 2; await "the node to be unreachable" '! ready n2'
is "a stopped skiff" '.*a machine answers at 198.18.0.2.*' "$(remove n2 --yes)"

pull_plug 2
is "the question" '.*default/db: the backup saved.*default/scratch: it has no backup.*default/bare has no controller.*Set --yes.*' "$(remove n2)"
is "changes before the answer" '' "$(taints 2 | grep out-of-service)"
remove n2 --yes | sed '/created volumemove/q' >/dev/null
is "the repeated command" '.*default/scratch.*n2 is removed' "$(remove n2 --yes)"
writes db
is "the volume" "n1 0 0" "$(node_of db) $(lost db) $(overlaps db)"
is "what is left of n2" '' "$({ members; k get nodes,pods -o wide; } | grep -w n2)"
tally
