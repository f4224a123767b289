#!/usr/bin/env bash
# On a disk without room for a second copy, a backup is of one moment for as long as the changes fit, and else says why it is not.
# The disk never fills. FILE_SYSTEM=xfs or btrfs runs it with reflinks.
. "$CHECKS/lib.sh"
. "$here/backups.bash"
disk=$D/1/storage; type=${FILE_SYSTEM:-ext4}
trap 'umount -l $disk; clean_up' EXIT
mkdir -p $disk; truncate -s 320M $D/disk.img; mkfs.$type -q $D/disk.img >/dev/null && mount -o loop $D/disk.img $disk || broken "cannot mount"
site 1; filled data n1 note; dir=$(directory_of data)
k annotate pvc data volume.skiff.io/freeze-timeout=120s >/dev/null
free_mib() { df -m --output=avail $disk | tail -n 1; }
result() { field volumebackup/$1 '.status.consistency} {.status.message'; }

mkdir -p $dir/archive/2020 $dir/db $dir/z
head -c 20M /dev/zero | tr '\0' a >$dir/archive/2020/old; head -c 20M /dev/zero | tr '\0' b >$dir/db/table
setfattr -n user.kind -v table $dir/db/table; ln $dir/db/table $dir/archive/table
# What is free above the eviction threshold of 16 MiB is less than either file.
fallocate -l $(($(free_mib) - 36))M $disk/ballast
(while sleep 0.2; do free_mib || break; done >$D/free 2>/dev/null) & watcher=$!
trap 'kill $watcher; umount -l $disk; clean_up' EXIT

# Counts in two files that restic reads far apart. At any moment, the first is equal to the second or ahead by one.
user db data 'cd /data; n=0; while n=$((n + 1)); do echo $n >>a; echo $n >>z/z; [ -e work ] && sh work; usleep 20000; done'
running pod/db; sleep 4
# backs_up NAME: it is of one moment, and has all that the volume has.
backs_up() {
  backup data $1; unpack $1
  is "$1: the result" 'Frozen ' "$(result $1)"
  is "$1: the lead of the first file" '0|1' $(($(wc -l <$D/out/data/a) - $(wc -l <$D/out/data/z/z)))
}
# Files that the pod writes are left out.
differences() { rsync -niaHAXc --delete --exclude /a --exclude /z/z "$@" $dir/ $D/out/data/ 2>&1; }
two_passes() { grep -ac 'making two passes' $D/1.log; }

backs_up shared
is "shared: differences" "" "$(differences)"
is "shared: backups with two passes" 0 "$(two_passes)"

# The large file is being written now, but only in one place.
echo 'printf %-20s $(tail -n 1 a) | dd of=db/table conv=notrunc 2>/dev/null' >$dir/work; sleep 1
backs_up spooled
is "spooled: the lead of the count over the large file" '0|1' $(($(wc -l <$D/out/data/a) - $(head -c 20 $D/out/data/db/table)))
is "spooled: differences" "" "$(differences --exclude table)"
must stock $(repository_of spooled) check --read-data

# With reflinks, the pod's own writes would fill the disk.
if [ $type = ext4 ]; then
  is "spooled: backups with two passes" 1 "$(two_passes)"
  echo 'dd if=/dev/urandom of=db/table bs=1M count=16 conv=notrunc 2>/dev/null; sleep 0.3' >$dir/work
  backup data weak
  is "changes that do not fit" 'Live cannot back up with frozen pods: .*no room.*' "$(result weak)"
  must stock $(repository_of weak) check --read-data
fi

is "the disk stays above the eviction threshold" succeeds "$(outcome test "$(sort -n $D/free | head -n 1)" -ge 16)"
is "what is left beside the volume" "" "$(find $disk -mindepth 1 -maxdepth 1 ! -path $dir ! -name ballast ! -name lost+found)"
tally
