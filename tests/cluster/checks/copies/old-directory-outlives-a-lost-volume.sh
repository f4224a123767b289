#!/usr/bin/env bash
# An old directory loses its permission to be erased when its volume is lost and restored, since it may be newer than the backup.
# One with a mount in it never gets that permission, and the restore that leaves it says why.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
site 2
permissions() { grep -rls "_$1\"" $D/1/agent/kubelet/old-volume-directories | wc -l; }

filled mounted n1 x; old=$(directory_of mounted); backup mounted mounted
mkdir $old/inner; mount -t tmpfs inner $old/inner
is "what a restore says of a mount" ".*something is mounted in.* is kept.*" "$(volume restore mounted --yes 2>&1)"
is "permissions to erase that directory" 0 "$(permissions mounted)"
umount $old/inner

filled gone n1 monday; backup gone gone; must volume move gone --to n2
is "permissions after a move" 1 "$(permissions gone)"
rm -r $(directory_of gone); must volume restore --missing
is "permissions after the restore of a missing directory" 0 "$(permissions gone)"

filled db n1 monday; old=$(directory_of db); backup db monday; echo tuesday >$old/note
must volume move db --to n2
lab stop $L 2 KILL; must k taint node n2 node.kubernetes.io/out-of-service=x:NoExecute
is "the permission goes with the node" yes "$(works '[ $(permissions db) = 0 ]')"
must volume move db --from-backup --to n1 --yes
is "the old directory after a failover" tuesday "$(cat $old/note)"
tally
