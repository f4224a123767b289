#!/usr/bin/env bash
# Three servers of the previous release, SKIFF_OLD_BINARY, have two destinations, and the third has none. After the upgrade each destination still
# gets snapshots, the third server has one too, and the status names the difference until one command ends it.
. "$CHECKS/lib.sh"; . "$CHECKS/failover/site.bash"; . "$here/settings.bash"
[ -x "${SKIFF_OLD_BINARY:-}" ] || skipped "set SKIFF_OLD_BINARY to the previous release"
NEW=$SKIFF_BIN; mkdir $D/a $D/b; lab hosts $L 3; SKIFF_BIN=$(realpath "$SKIFF_OLD_BINARY")
lab start $L 1 server --disable-agent --token $TOKEN --write-kubeconfig $D/kc1 --volume-backups $D/a
lab start $L 2 server --disable-agent --token $TOKEN --write-kubeconfig $D/kc2 --server $API --volume-backups $D/b
lab start $L 3 server --disable-agent --token $TOKEN --write-kubeconfig $D/kc3 --server $API
within 120 '[ $(members | grep -cE "voter|leader") = 3 ]' || broken "no cluster"
laptop; SKIFF_BIN=$NEW
# place HOST NAME: the destinations that a snapshot of that server reaches.
place() { within 30 on $1 skiff snapshot save --name $2 --kubeconfig $D/kc$1; (cd $D; dirname ./[ab]/$2-* | grep -x './[ab]' | cut -c3- | xargs); }

restart_with 1
is "a command before all servers are upgraded" '.*needs skiff 0.6 on all servers.*' "$(config set failover=true)"
is "the destination of the first server meanwhile" a "$(place 1 early)"
restart_with 3; restart_with 2

reports "the difference" Setting 'server/n[12]:SettingNotShared'
is "the destinations of the servers" 'a b [ab]' "$(place 1 one) $(place 2 two) $(place 3 three)"
restart_with 2; is "the destination of the second server after a restart" b "$(place 2 again)"
config set volume-backups=$D/a >/dev/null || broken
reports "the file that has lost" Setting 'server/n2:SettingOverridden'
is "the destination of the second server after the command" a "$(place 2 last)"
tally
