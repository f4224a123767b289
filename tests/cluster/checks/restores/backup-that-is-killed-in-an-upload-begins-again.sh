#!/usr/bin/env bash
# The kernel kills restic while it uploads a pack, as on a machine that is short of memory. The upload that breaks off is no failure of the
# destination, and the backup begins again.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
site 1 --volume-backup-bandwidth-limit 1Mi
filled data n1 note; head -c 12M /dev/urandom >"$(directory_of data)/blob"

request VolumeBackup one "claimName: data"
# The status tells the progress too seldom, but the destination has the beginning of the pack.
within 90 '[ "$(du -sk $STORE | cut -f1)" -gt 1500 ]' || broken "nothing is uploaded: $(field volumebackup/one .status)"
# With its pipes held open, skiff sees the end of the upload before that of the process.
victim=$(pgrep -P "$(pid)" -f 'restic backup') || broken "restic has ended"
exec 7>"/proc/$victim/fd/2"; kill -9 "$victim"; sleep 4; exec 7>&-
completes volumebackup/one
right "the second attempt has completed the backup"
