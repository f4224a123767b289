#!/usr/bin/env bash
# A destination that release 347c822b has written restores whole: its objects, and the newest of its backups, which rsync compares.
# New backups go into the same repository and count as newer. With RECORD=FILE, the binary writes such an archive instead.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
command -v rsync >/dev/null || broken "rsync is not installed"
fill() (
  cd $1 && mkdir -p deep/er && echo newest >note && seq 5000 >'deep/er/a b' && ln 'deep/er/a b' twin && ln -s note link && mkfifo pipe &&
    chown 1234:5678 twin && chmod 4750 twin && python3 -c 'import os; os.setxattr("note", "user.origin", b"release")' &&
    chmod 777 . && find . -exec touch -h -d @1700000000 {} +
)

if [ -n "${RECORD:-}" ]; then
  site 1
  filled db n1 older; backup db older
  fill $(directory_of db) || broken; backup db newer
  must k create configmap precious --from-literal key=value
  must on 1 skiff snapshot save --kubeconfig $D/kc
  lab stop $L 1; rm $STORE/volume-change-*
  tar -C $STORE -cJf "$RECORD" . && right "recorded $RECORD"
fi

tar -C $STORE -xJf "$CHECKS/../../compat/347c822b/destination.tar.xz" || broken "cannot unpack the destination"
find $STORE -type f -not -path '*/locks/*' | sort >$D/recorded
lab hosts $L 2
must on 2 skiff restore --step snapshot --token $TOKEN --data-dir $D/2 --node-name n2 "${DESTINATION[@]}"
lab start $L 2 server --write-kubeconfig $D/kc2 --token $TOKEN --volume-backup-schedule-cron never "${DESTINATION[@]}"
export LAB_KUBECONFIG=$D/kc2; host=2
await "the restored server" 'k get --raw /readyz'
# The snapshot names the folders of the lab that has saved it.
separate_storage
must on 2 timeout $((200 * SLOWDOWN)) skiff restore --step volumes --data-dir $D/2 --node-name n2 --kubeconfig $D/kc2

mkdir $D/expected; fill $D/expected || broken
is "the object" value "$(field configmap/precious .data.key)"
is "what rsync finds different" "" "$(rsync -naHAXci --delete $D/expected/ $(directory_of db)/ 2>&1)"

echo later >$(directory_of db)/note; backup db later
echo damaged >$(directory_of db)/note; must volume restore db --yes
is "the data after a new backup and its restore" later "$(cat $(directory_of db)/note)"
is "files of the release that are gone" 0 "$(missing $D/recorded <(find $STORE -type f))"
tally
