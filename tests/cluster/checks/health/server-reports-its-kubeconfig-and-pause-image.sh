#!/usr/bin/env bash
# `skiff status` names a pause image for which the disk has no room, and a kubeconfig that cannot take its new certificate until it can.
# faketime moves the clock, so this needs a dynamically linked skiff.
. "$CHECKS/lib.sh"
. "$CHECKS/health/causes.bash"
preload=$(faketime -m -f +0 printenv LD_PRELOAD) || broken "faketime is missing"
use_dynamic_binary
# A server examines its certificates once an hour, and when its clock is set.
set_clock() { echo $1 >$D/clock.new; mv $D/clock.new $D/clock; }
printf '#!/bin/sh\nLD_PRELOAD=%q FAKETIME_TIMESTAMP_FILE=%s FAKETIME_CACHE_DURATION=1 FAKETIME_DONT_FAKE_MONOTONIC=1 NO_FAKE_STAT=1 exec %q "$@"\n' \
  "$preload" $D/clock "$SKIFF_BIN" >$D/skiff
chmod +x $D/skiff; set_clock +0

lab hosts $L 1; rm $D/1/agent/images/busybox.tar
content=$D/1/agent/containerd/io.containerd.content.v1.content
mkdir -p $content; mount -t tmpfs -o size=4k full $content; fallocate -l 4k $content/filler
SKIFF_BIN=$D/skiff up
shows 1 30 "the full disk" PauseImageNotImported

read_only $D/kc; on 1 skiff certificate rotate >/dev/null 2>&1 && broken "the kubeconfig is written"
set_clock +90; shows 1 30 "the read-only kubeconfig" KubeconfigNotRenewed PauseImageNotImported
umount $D/kc
set_clock +180; shows 1 30 "the writable kubeconfig" PauseImageNotImported
tally
