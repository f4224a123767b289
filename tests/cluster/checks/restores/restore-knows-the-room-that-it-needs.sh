#!/usr/bin/env bash
# A file with many names fills a new claim that has room for it once. restic fills small holes, so a restore that has no room for
# them is refused before it writes.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
mkdir $D/disk; mount -t tmpfs -o size=200m disk $D/disk || broken "cannot mount"
up 1 "${DESTINATION[@]}" --volume-backup-schedule-cron never --default-local-storage-path $D/disk/storage
filled links n1 text; dir=$(directory_of links)
head -c 12M /dev/urandom >$dir/0; for i in $(seq 19); do ln $dir/0 $dir/$i; done; backup links links
claim copy n1 "$(from_backup links)"; await "the new claim" '[ "$(phase pvc/copy)" = Bound ]'
is "the names of the file in a new claim" 20 "$(stat -c %h $(directory_of copy)/19)"

sparse() { python3 -c "import os; f = os.open('$1', os.O_CREAT | os.O_WRONLY); [os.pwrite(f, b'x', at) for at in range(0, (220 << 20) + 1, $2)]"; }
filled small n1 text; sparse $(directory_of small)/file $((256 << 10)); backup small small
is "small holes" '.*the files need 22[01] MiB.*' "$(volume restore small --yes 2>&1)"

if ! restic version | grep -q 'restic 0\.14\.'; then
  filled large n1 text; sparse $(directory_of large)/file $((20 << 20)); backup large large
  is "large holes" succeeds "$(outcome volume restore large --yes)"
fi
umount -l $D/disk
tally
