#!/usr/bin/env bash
# A file that a backup has not copied changes after the thaw, while restic reads. The backup is of one moment nevertheless.
. "$CHECKS/lib.sh"
. "$here/backups.bash"
site 1 --volume-backup-bandwidth-limit 1Mi; filled data n1 note; dir=$(directory_of data)

# Too many files for a copy on a whim, once they are a minute old.
mkdir $dir/old; (cd $dir/old && seq 6000 | xargs touch); echo 0 >$dir/old/count; sleep 61
head -c 8M /dev/urandom >$dir/slow
user db data 'cd /data; while :; do date >>log; [ -e /data/go ] && rm go && echo 1 >count && echo 1 >old/count; usleep 50000; done'
echo 0 >$dir/count; running pod/db

request VolumeBackup raced 'claimName: data'
has_placeholder() { [ -n "$(find $STORE -path "*/locks/*")" ] && [ -n "$(find $D/1/storage -path "*/.copy-*/data/old" -empty)" ]; }
await "restic to read the staging copy" has_placeholder; touch $dir/go
completes volumebackup/raced; unpack raced
is "the guarantee" Frozen "$(field volumebackup/raced .status.consistency)"
is "the two counts" '1 1' "$(cat $D/out/data/count) $(cat $D/out/data/old/count)"
is "files" 6001 "$(find $D/out/data/old -type f | wc -l)"
tally
