#!/usr/bin/env bash
# The volume of a pod that has not written for a minute is read without a copy. If the pod wakes while restic reads, the backup is
# of one moment nevertheless.
. "$CHECKS/lib.sh"
. "$here/backups.bash"
site 1 --volume-backup-bandwidth-limit 1Mi; filled data n1 note; dir=$(directory_of data)
# restic reads one count before the slow file, and the other after it.
echo 0 >$dir/a; echo 0 >$dir/z; head -c $((8 * SLOWDOWN))M /dev/urandom >$dir/slow
user db data; running pod/db; sleep 61
is_reading() { [ -n "$(find $STORE -path "*/locks/*")" ]; }
copies() { find $D/1/storage -maxdepth 1 -name '.copy-*' | wc -l; }
seen() { unpack $1; echo "$(field volumebackup/$1 .status.consistency) $(cat $D/out/data/a) $(cat $D/out/data/z)"; }

request VolumeBackup woken 'claimName: data'; await "restic to read" is_reading
is "copies while an idle volume is read" 0 "$(copies)"
sleep 2; k exec db -- sh -c 'echo 1 >/data/a; echo 1 >/data/z'
[ "$(phase volumebackup/woken)" != Completed ] || broken "the backup has ended before the write"
completes volumebackup/woken
is "a volume that wakes" 'Frozen 1 1' "$(seen woken)"

sleep 61; backup data idle
is "an idle volume" 'Frozen 1 1' "$(seen idle)"
is "its large file" same "$(cmp $dir/slow $D/out/data/slow && echo same)"
tally
