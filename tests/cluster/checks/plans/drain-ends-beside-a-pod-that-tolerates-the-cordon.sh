#!/usr/bin/env bash
# A Plan's drain removes the pods that were on the node when it began, as `kubectl drain` does. A replacement that tolerates the cordon
# and returns to the node is not evicted again, and does not keep the node from its installation.
. "$CHECKS/lib.sh"; . "$here/plans.bash"
up 1
deployment operator 'tolerations: [{operator: Exists}]'
k drain n1 --ignore-daemonsets --timeout 30s >/dev/null 2>&1 || broken "kubectl cannot drain the node either"
k uncordon n1 >/dev/null; k rollout status deployment/operator --timeout 30s >/dev/null || broken

k get pods --watch-only -o name >$D/pods 2>/dev/null &
plan 'drain: {timeout: 20s}'
within 40 '[[ $(progress) = Failed* ]]'
called n1 install; verdict $? "the Deployment has had $(sort -u $D/pods | wc -l) pods; $(progress)"
