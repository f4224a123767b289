#!/usr/bin/env bash
# A leader that has run for a quarter of an hour leaves the lock of somebody's `restic prune` alone, and no backup completes beside it.
# The lock of a backup that has died with skiff goes without the wait of half an hour. faketime moves skiff's clocks.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
use_dynamic_binary
library=$(compgen -G '/usr/lib/*/faketime/libfaketimeMT.so.1') || broken "libfaketime is missing"
echo +0 >$D/offset
LD_PRELOAD=$library FAKETIME_TIMESTAMP_FILE=$D/offset FAKETIME_CACHE_DURATION=1 FAKETIME_ONLY_CMDS=$(basename "$(realpath "$SKIFF_BIN")") \
  FAKETIME_DISABLE_SHM=1 FAKETIME_DONT_FAKE_MONOTONIC=0 NO_FAKE_STAT=1 site 1 --volume-backup-bandwidth-limit 200Ki
filled data n1 first; backup data first; repository=$(repository_of first); locks=$STORE/volumes/$repository/locks
echo +15m >$D/offset; sleep 2; await "the node" 'ready n1'

# A full pipe stops the prune at its first line, which it prints when it has the lock.
mkfifo $D/output; exec 7<>$D/output; head -c 65536 /dev/zero >&7
stock $repository prune >$D/output 2>&1 & prune=$!
await "the lock of the prune" "ls $locks | grep -x '[0-9a-f]*'"; lock=$(ls $locks)
for attempt in one two; do
  request VolumeBackup $attempt 'claimName: data'; await "the end of backup $attempt" "has_ended volumebackup/$attempt"
  is "backup $attempt" 'Failed .*in use.*' "$(phase volumebackup/$attempt) $(field volumebackup/$attempt .status.message)"
done
is "the locks" "$lock" "$(ls $locks)"
head -c 65536 <&7 >/dev/null; wait $prune; is "the exit status of the prune" 0 $?

head -c 2M /dev/urandom >$(directory_of data)/large
request VolumeBackup interrupted 'claimName: data'
await "the lock of a backup" "ls $locks | grep ."; lab stop $L 1 KILL
is "locks that skiff has left" 1 "$(find $locks -type f | wc -l)"
lab start $L 1; completes volumebackup/interrupted
within 30 "! ls $locks | grep ."; is "locks after the next backup" "" "$(ls $locks)"
unpack interrupted; is "differences" "" "$(diff -r $(directory_of data) $D/out/data 2>&1)"
tally
