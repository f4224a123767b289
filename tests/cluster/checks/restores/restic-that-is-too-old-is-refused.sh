#!/usr/bin/env bash
# A restic before 0.14 is named as too old by `skiff status`, a backup and `skiff restore`. Its upgrade needs no restart.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
printf '#!/bin/sh\necho restic 0.12.1 compiled with go1.18.1 on linux/amd64\n' >$D/old-restic; chmod +x $D/old-restic
export SKIFF_RESTIC=$D/old-restic
site 1; filled data n1 first
TOO_OLD='.*restic 0.12.1 at .* is too old.*'

is "the status" "$TOO_OLD" "$(problems | grep restic)"
request VolumeBackup refused 'claimName: data'; await "the end of the backup" 'has_ended volumebackup/refused'
is "a backup" "Failed $TOO_OLD" "$(phase volumebackup/refused) $(field volumebackup/refused .status.message)"
is "a restore" "$TOO_OLD" "$(on 0 skiff restore --step snapshot --token $TOKEN --data-dir $D/2 "${DESTINATION[@]}" 2>&1)"

ln -sf "$(command -v restic)" $SKIFF_RESTIC; backup data first
tally
