#!/usr/bin/env bash
# The latest change of a setting wins, whether a file or `skiff config` makes it. A file that has no effect is reported, and so are local
# settings that differ, and a server that lacks the share.
. "$CHECKS/lib.sh"; . "$CHECKS/failover/site.bash"; . "$here/settings.bash"
machines 'server server server'; laptop; name=snapshot-retention

restart_with 2 "$name: 7"; becomes "a new line in a file" $name '7 \(configuration of n2\)'
restart_with 3 "$name: 7"; becomes "the same line on another server" $name '7 \(configuration of n2, n3\)'
restart_with 2; becomes "its removal from one of them" $name '7 \(configuration of n3\)'
config set $name 9 >/dev/null; reports "the file that a command has overridden" SettingOverridden server/n3:SettingOverridden
restart_with 3 "$name: 7"; reports "the old file after a restart" SettingOverridden server/n3:SettingOverridden
is "the value after that restart" '9 \(set by system:admin\)' "$(setting $name)"
restart_with 3 "$name: 11"; becomes "an edit after the command" $name '11 \(configuration of n3\)'
restart_with 3; becomes "the removal of the last line" $name '5 \(default\)'

config set acme-email=a@example.com acme-directory=https://198.18.0.254:9/ acme-dns-hook=/bin/true >/dev/null || broken
echo c2VjcmV0 >$D/tsig
restart_with 2 'acme-email: a@example.com' 'acme-dns-server: 198.18.0.254' 'acme-dns-tsig-name: key' "acme-dns-tsig-secret-file: $D/tsig" 'event-ttl: 2h'
reports "an edit that does not fit, and a local setting" Setting ':SettingsDiffer server/n2:SettingsRefused'
is "the local setting" '.*n1 differs from n2 in --event-ttl,.*' "$(problems | grep SettingsDiffer)"
restart_with 2; config reset acme-email acme-directory acme-dns-hook >/dev/null; reports "the problems after the cure" Setting ''

echo "mirrors: {a.test: {endpoint: ['http://198.18.0.254']}}" >$D/r.yaml; restart_with 2 "private-registry: $D/r.yaml"
becomes "a named file" private-registry '.*configuration of n2.'
rm $D/r.yaml; restart_with 2 "private-registry: $D/r.yaml"; sleep 3
is "a named file that is missing at a start" '.*configuration of n2.' "$(setting private-registry)"

# The third server has an empty directory in the place of the share.
[ "$(leader)" != 3 ] || restart_with 3
mkdir $D/nas; lab stop $L 3
unshare --mount sh -c "mount -t tmpfs none $D/nas; lab start $L 3"; within 60 '[ $(members | grep -cE "voter|leader") = 3 ] && ready n3' || broken
config set volume-backups=$D/nas >/dev/null || broken
reports "a server without the share" BackupDestination server/n3:BackupDestinationUnusable
is "the mark for the next leader" yes "$(works k -n kube-system get secret skiff-volume-backup-key)"
is "what it has written to its own disk" '' "$(nsenter -t "$(pid 3)" -m ls $D/nas)"
nsenter -t "$(pid 3)" -m umount $D/nas; reports "the share is back" BackupDestination ''
tally
