#!/usr/bin/env bash
# A server restarts with another destination while a backup is running. The backup ends whole at the first destination, and the next one
# goes to the second. The command is refused meanwhile.
. "$CHECKS/lib.sh"; . "$CHECKS/backups/backups.bash"
mkdir $D/second; site 1 --volume-backup-bandwidth-limit 1Mi; lab hosts $L 2
follower() { lab stop $L 2; lab start $L 2 server --disable-agent --server $API --token $TOKEN --write-kubeconfig $D/kc2 "$@"; }
lab hosts $L 3; lab start $L 3 server --witness --server $API --token $TOKEN; follower
await "three votes" '[ $(on 1 skiff member list | grep -cE "voter|leader|witness") = 3 ]'
filled big n1 note; head -c 20M /dev/urandom >$(directory_of big)/noise

request VolumeBackup first "claimName: big"; await "the backup" '[ "$(phase volumebackup/first)" = Running ]'
is "the command" '.*while a backup is running.*' "$(on 1 skiff config set volume-backups=$D/second 2>&1)"
follower --volume-backups $D/second
is "the report" yes "$(works 'problems | grep SettingsWait')"
completes volumebackup/first; unpack first
is "the backup at the first destination" same "$(cmp $D/out/data/noise $(directory_of big)/noise && echo same)"

await "the second destination" "on 1 skiff config show volume-backups | grep $D/second"
on 1 skiff config reset volume-backup-bandwidth-limit >/dev/null
backup big next; DESTINATION=("--volume-backups=$D/second"); unpack next
is "the backup at the second destination" same "$(cmp $D/out/data/noise $(directory_of big)/noise && echo same)"
tally
