#!/usr/bin/env bash
# The packs of a first backup that did not fit go, so that other backups fit. A prune that has to copy more than is free works in rounds.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
trap 'umount -l $STORE; clean_up' EXIT
mount -t tmpfs -o size=170m share $STORE || broken "cannot mount"
used_mib() { du -sm $STORE/volumes | cut -f 1; }
site 1

filled huge n1 first; head -c 130M /dev/urandom >$(directory_of huge)/large
request VolumeBackup huge 'claimName: huge'; await "the end of the backup" 'has_ended volumebackup/huge' 150
is "a backup that does not fit" 'Failed .*no space left.*' "$(phase volumebackup/huge) $(field volumebackup/huge .status.message)"
await "the removal of its packs" '[ $(used_mib) -le 1 ]'

# Every pack gets files that stay, and files that go.
filled data n1 first; data=$(directory_of data)
head -c 80M /dev/urandom | split -b 256K -d -a 3 - $data/part-
backup data first; rm $data/part-*[02468]; backup data second
# Something else fills the share. The prune has to copy 40 MiB.
fallocate -l $(($(df -m --output=avail $STORE | tail -n 1) - 30))M $STORE/other || broken "cannot fill the share"
must volume forget first --yes --no-wait
is_pruned() { [ $(used_mib) -le 46 ] && [ -z "$(processes_with 1 max-repack-size)" ]; }
# Twice, since a moment passes between two rounds.
await "the prune" 'is_pruned && sleep 2 && is_pruned' 150

unpack second; is "differences" "" "$(diff -r $data $D/out/data 2>&1)"
is "restic check" succeeds "$(outcome stock $(repository_of second) check --quiet --no-lock --read-data)"
tally
