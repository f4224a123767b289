#!/usr/bin/env bash
# Generated trees come out of backups and restores as they went in, on ext4, XFS and Btrfs, and on a disk that is only just
# large enough. rsync and find judge.
. "$CHECKS/lib.sh"
. "$here/trees.bash"
# What does not survive restic 0.14: see docs/development/design/backup-jobs.md.
NOT_IN_BACKUPS=(long-path odd-links socket sparse special-hard-links trusted.own security.own)
three_disks; site 3

for n in 1 2 3; do
  name=${types[n]}-saved
  tree $name $n "${NOT_IN_BACKUPS[@]}"; backup $name $name
  claim $name-restored n$((n % 3 + 1)) "$(from_backup $name)"; bound $name-restored
  is "${types[n]}: the restore on another file system" none "$(differences $D/$name $(directory_of $name-restored))"

  old=$(directory_of $name)
  leave_free $D/$n/storage $(($(du -sk --apparent-size -l $old | cut -f 1) + $(du -sk $old | cut -f 1) / 2 + RESERVED_KIB))
  must volume restore $name --backup $name --yes
  is "${types[n]}: the restore in place on a full disk" none "$(differences $D/$name $(directory_of $name))"
  rm $D/$n/storage/ballast
done
tally
