#!/usr/bin/env bash
# A machine runs on after `kubectl delete node`, with data that is newer than its backup. No command gives it up or puts its volume back
# to the backup while it answers, with or without skiff. Once it is off, `skiff node remove` works.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
site 2
filled db n2 monday; backup db monday; echo friday >$(directory_of db)/note
remove() { on 1 timeout $((150 * SLOWDOWN)) skiff node remove n2 --yes --kubeconfig $D/kc "$@" 2>&1 </dev/null; }
replace() { on 1 timeout $((100 * SLOWDOWN)) skiff restore --step volumes --data-dir $D/1 --node-name n1 --kubeconfig $D/kc "$@" 2>&1; }
answers='.*a machine answers at 198.18.0.2.*'

must k delete node n2
is "a running agent" "$answers" "$(remove)"
lab stop $L 2
is "a machine without skiff" "$answers" "$(remove)"
is "a move from the backup" "$answers" "$(volume move db --to n1 --from-backup --yes 2>&1)"
is "a restore" "$answers" "$(volume restore db --yes 2>&1)"
is "--replace-node" "$answers" "$(replace --replace-node n2)"
is "--replace-all-nodes" "$answers" "$(replace --replace-all-nodes)"
is "the volume" "n2 friday" "$(node_of db) $(cat $(directory_of db)/note)"

power_off 2
# REUSED=1 gives the address to another machine.
[ -z "${REUSED:-}" ] || lab hosts $L 2
is "a machine that is off" '.*n2 is removed' "$(remove ${REUSED:+--address-reused})"
is "the volume then" "n1 monday" "$(node_of db) $(cat $(directory_of db)/note)"
tally
