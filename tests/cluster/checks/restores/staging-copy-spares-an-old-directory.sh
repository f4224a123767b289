#!/usr/bin/env bash
# The temporary copy of a backup does not get the old directory of a restore erased: neither by its own size, nor when others
# fill the disk while it exists. An old directory goes when 90 % of its disk are used.
. "$CHECKS/lib.sh"
. "$CHECKS/copies/trees.bash"
disk=$D/1/storage; disk_at $disk ext4 1G -m 0
# The limit stands for an uplink, so that a copy outlasts several releases of the old directory.
site 1 --volume-backup-bandwidth-limit 2Mi
filled kept n1 saved; backup kept first
old=$(directory_of kept); echo "only here" >$old/note
must volume restore kept --yes

claim db n1
user db db 'touch /data/ready; while sleep 1; do echo row >>/data/pages; done'
running pod/db
new_pages() { head -c 38M /dev/urandom >$(directory_of db)/pages; }
copied_mib() { du -scm $disk/.copy-* 2>/dev/null | awk 'END { print $1 }'; }

# Half of what is free above 5 % would hold a copy, and a copy would leave less than 10 %.
new_pages; leave_free $disk $((131 * 1024))
backup db tight
is "the old directory after a backup on a tight disk" "only here" "$(cat $old/note)"

rm $disk/ballast; new_pages; leave_free $disk $((400 * 1024))
request VolumeBackup crowded "claimName: db"
within 60 '[ "$(copied_mib)" -ge 38 ]' || broken "the backup makes no copy"
fallocate -l $(($(free_kib $disk) - 80 * 1024))K $disk/more || broken "cannot fill the disk"
completes volumebackup/crowded
is "the old directory after others have filled the disk" "only here" "$(cat $old/note)"

fallocate -l 60M $disk/most
is "it still gives way to data" yes "$(works test ! -e $old)"
tally
