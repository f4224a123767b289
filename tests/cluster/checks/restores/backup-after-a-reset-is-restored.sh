#!/usr/bin/env bash
# A cluster is reset, backs up a volume, and is lost before its next scheduled snapshot. The restore takes that backup.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
site 1 --disable-snapshots
filled db n1 before; backup db before; must on 1 skiff snapshot save --kubeconfig $D/kc
lab stop $L 1; must on 1 skiff server --cluster-reset --data-dir $D/1
lab start $L 1; await "the server" 'k get volumebackups && ready n1'
echo after >$(directory_of db)/note; backup db after
power_off 1; rm -rf $D/1/storage

restore_site
is "the volume" after "$(cat $(directory_of db)/note)"
tally
