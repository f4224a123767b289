#!/usr/bin/env bash
# A spare machine once ran a copy, which made a backup. The original went on and is then lost. When its newest snapshot is restored
# over the copy, the volume gets the original's newest backup.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
site 1
filled db n1 monday; backup db monday; must on 1 skiff snapshot save --kubeconfig $D/kc; lab stop $L 1
restore_site; echo of-the-copy >$(directory_of db)/note; backup db copy
lab stop $L 2; unset LAB_KUBECONFIG; host=1; lab start $L 1; await "the original" 'k get pvc db'
echo friday >$(directory_of db)/note; backup db friday; must on 1 skiff snapshot save --name friday --kubeconfig $D/kc; lab stop $L 1 KILL
must on 2 skiff snapshot restore $(find $STORE -name 'friday-*') --token $TOKEN --data-dir $D/2
lab start $L 2; export LAB_KUBECONFIG=$D/kc2; host=2; await "the restored server" 'k get --raw /readyz'
must on 2 timeout $((100 * SLOWDOWN)) skiff restore --step volumes --data-dir $D/2 --node-name n2 --kubeconfig $D/kc2 --replace-node n1
is "the data" friday "$(cat $(directory_of db)/note)"
tally
