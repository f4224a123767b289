#!/usr/bin/env bash
# A Plan's drain covers each pod that is on the node at the cordon, also one that was created while the clock was two hours ahead.
# The node does not install while that pod's PodDisruptionBudget forbids its eviction.
. "$CHECKS/lib.sh"; . "$here/plans.bash"
library=$(compgen -G '/usr/lib/*/faketime/libfaketimeMT.so.1') || broken "libfaketime is missing"
use_dynamic_binary
up 1; lab stop $L 1
LD_PRELOAD=$library FAKETIME=+2h FAKETIME_ONLY_CMDS=$(basename "$(realpath "$SKIFF_BIN")") FAKETIME_DISABLE_SHM=1 FAKETIME_DONT_FAKE_MONOTONIC=1 \
  NO_FAKE_STAT=1 lab start $L 1
within 30 k get nodes || broken "no restart"
deployment db; k create pdb db --selector app=db --min-available 1 >/dev/null
[ "$(date -d "$(field pods '.items[0].metadata.creationTimestamp')" +%s)" -gt $(($(date +%s) + 3600)) ] || broken "the clock is not ahead"
lab stop $L 1; lab start $L 1; within 30 ready n1 || broken "no restart"

plan 'drain: {timeout: 8s}'
within 30 '[[ $(progress) = Failed* ]]' || broken "$(progress)"
called n1 install && wrong "n1 has installed beside $(k get pods --no-headers | tr -s ' ')"
right "$(progress)"
