#!/usr/bin/env bash
# A spare machine once ran a copy, which made a backup. The original made a later one and is then lost. The snapshot from which the copy
# began is restored over the copy. The volume does not silently get the copy's backup.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
site 1
filled db n1 monday; backup db monday; must on 1 skiff snapshot save --name monday --kubeconfig $D/kc; lab stop $L 1
restore_site; echo of-the-copy >$(directory_of db)/note; backup db copy
lab stop $L 2; unset LAB_KUBECONFIG; host=1; lab start $L 1; await "the original" 'k get pvc db'
echo friday >$(directory_of db)/note; backup db friday; lab stop $L 1 KILL

restore() { on 2 timeout $((100 * SLOWDOWN)) skiff restore --data-dir $D/2 --node-name n2 "$@" 2>&1; }
is "the choice of a snapshot" ".*diverged.*" "$(restore --step snapshot --token $TOKEN "${DESTINATION[@]}")"
must on 2 skiff snapshot restore $(find $STORE -name 'monday-*') --token $TOKEN --data-dir $D/2
lab start $L 2; export LAB_KUBECONFIG=$D/kc2; host=2; await "the restored server" 'k get --raw /readyz'
is "the restore of the volume" ".*backup friday is the newest.*could not be restored.*" "$(restore --step volumes --kubeconfig $D/kc2 --replace-node n1)"
tally
