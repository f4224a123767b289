#!/usr/bin/env bash
# A volume has moved from an agent to the server, which is then lost. The agent reconnects only after `skiff restore`.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
site 2
filled db n2 monday; old=$(directory_of db); backup db monday; echo tuesday >$old/note
must volume move db --to n1; must on 1 skiff snapshot save --kubeconfig $D/kc
lab stop $L 2; reinstall 1
must on 1 skiff restore --step snapshot --token $TOKEN --data-dir $D/1 --node-name n1 "${DESTINATION[@]}"
lab start $L 1; await "the server" 'k get --raw /readyz'
must on 1 timeout $((100 * SLOWDOWN)) skiff restore --step volumes --data-dir $D/1 --node-name n1 --kubeconfig $D/kc
is "the restored data" monday "$(cat $(directory_of db)/note)"

lab start $L 2
is "the withdrawal of the permission to erase" yes "$(works '! grep -rqs _db $D/2/agent/kubelet/old-volume-directories')"
is "the only copy of tuesday" tuesday "$(cat $old/note)"
tally
