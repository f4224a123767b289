#!/usr/bin/env bash
# `skiff status` names a pause image for which the disk has no room, and a kubeconfig that cannot take its new certificate until it can.
. "$CHECKS/lib.sh"
. "$CHECKS/health/causes.bash"
lab hosts $L 1; rm $D/1/agent/images/busybox.tar
content=$D/1/agent/containerd/io.containerd.content.v1.content
mkdir -p $content; mount -t tmpfs -o size=4k full $content; fallocate -l 4k $content/filler
up
shows 1 30 "the full disk" PauseImageNotImported

read_only $D/kc; on 1 skiff certificate rotate >/dev/null 2>&1 && broken "the kubeconfig is written"
shows 1 30 "the read-only kubeconfig" KubeconfigNotRenewed PauseImageNotImported
umount $D/kc; on 1 skiff certificate rotate >/dev/null
shows 1 30 "the writable kubeconfig" PauseImageNotImported
tally
