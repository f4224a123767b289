#!/usr/bin/env bash
# The release $SKIFF_OLD_BINARY writes a destination. This build restores the site from it byte for byte, and does so again
# after it has rotated the token and the CAs.
. "$CHECKS/lib.sh"
[ -x "${SKIFF_OLD_BINARY:-}" ] || skipped "set SKIFF_OLD_BINARY to the previous release"
. "$CHECKS/backups/backups.bash"
use() { export SKIFF_BIN=$1; ln -sf "$1" $D/bin/skiff; }
owner() { on $host env SKIFF_DATA_DIR=$D/$host skiff "$@" --kubeconfig "${LAB_KUBECONFIG:-$D/kc}"; }
restart() { lab stop $L 2; lab start $L 2; await n2 "k get --raw /api/v1/nodes/n2/proxy/healthz"; }
lose_site() { must owner snapshot save; power_off $host; rm -rf "${D:?}/$host"; }
# write CLAIM: adds random data, and keeps a copy of the volume outside the cluster.
write() { head -c 3M /dev/urandom >>$(directory_of $1)/random; rm -rf $D/$1.expected; cp -a $(directory_of $1) $D/$1.expected; }
judge() {
  local claim file
  for claim in idle busy; do
    for file in note random; do is "$claim/$file $1" succeeds "$(outcome cmp $D/$claim.expected/$file $(directory_of $claim)/$file)"; done
  done
  is "the Secret $1" word "$(field secret/kept .data.word | base64 -d)"
}

new=$SKIFF_BIN; use "$(realpath "$SKIFF_OLD_BINARY")"
site 1 --secrets-encryption
[ /proc/$(pid)/exe -ef "$SKIFF_OLD_BINARY" ] || broken "the server does not run the earlier release"
must k create secret generic kept --from-literal word=word
for claim in idle busy; do filled $claim n1 $claim; write $claim; backup $claim $claim; done
# The backups are from before this rotation, so the restore needs the key that the earlier release has kept for them.
TOKEN=second-token-second; must owner token rotate --new-token $TOKEN
lose_site

use "$new"; restore_site; judge "before the rotation"
must owner certificate rotate-ca; restart; must owner certificate rotate-ca --finish; restart
TOKEN=third-token-third; must owner token rotate --new-token $TOKEN
write busy; backup busy later
is "the repository after the rotation" '.*key-.*' "$(repository_of later)"
lose_site

lab hosts $L 3; host=3; export LAB_KUBECONFIG=$D/kc3
must on 3 skiff restore --step snapshot --token $TOKEN --data-dir $D/3 --node-name n3 "${DESTINATION[@]}"
lab start $L 3 server --write-kubeconfig $D/kc3 --token $TOKEN --volume-backup-schedule-cron never "${DESTINATION[@]}"
await "the restored server" 'k get --raw /readyz'
must on 3 timeout $((200 * SLOWDOWN)) skiff restore --step volumes --data-dir $D/3 --node-name n3 --kubeconfig $D/kc3 --replace-all-nodes
judge "after the rotation"
tally
