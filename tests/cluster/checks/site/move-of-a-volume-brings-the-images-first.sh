#!/usr/bin/env bash
# A volume moves with a pod whose image only the old node has. If the new node cannot get the image, the move fails and the pod is not stopped.
. "$CHECKS/lib.sh"; . "$CHECKS/backups/backups.bash"; . "$here/images.bash"
lab hosts $L 2; build kept:1 kept >$D/1/agent/images/kept.tar; build gone:1 gone >$D/1/agent/images/gone.tar
up 2; separate_storage
for name in kept gone; do claim $name n1; stateful $name $name:1 'exec sleep 1d'; done
await "the pods" 'k exec kept-0 -- true && k exec gone-0 -- true'

must volume move kept --to n2
await "the moved pod" '[ "$(field pod/kept-0 .spec.nodeName)" = n2 ] && k exec kept-0 -- true'
is "the image of the moved pod" kept "$(k exec kept-0 -- cat /build)"

rm $D/1/agent/images/gone.tar; ctr 1 images rm docker.io/library/gone:1 >/dev/null
on 0 nft 'add table inet down; add chain inet down in { type filter hook input priority 0; }; add rule inet down in udp dport 53 reject' || broken
uid=$(field pod/gone-0 .metadata.uid)
is "a move without the image" ".*lacks the image docker.io/library/gone:1.*" "$(volume move gone --to n2 2>&1 | xargs -d '\n')"
is "the pod and its volume" "$uid Running n1" "$(field pod/gone-0 .metadata.uid) $(field pod/gone-0 .status.phase) $(node_of gone)"
tally
