#!/usr/bin/env bash
# The periods and tolerations that users of k3s pass as component arguments take effect, and contradictions are refused.
. "$CHECKS/lib.sh"
. "$CHECKS/failover/site.bash"
lab hosts $L 1
refusal() { on 1 timeout 20 skiff server --data-dir $D/refused "$@" 2>&1; }
is "a grace period below the heartbeats" '.*between its heartbeats.*' "$(refusal --node-monitor-grace-period 8s)"
is "a period above the grace period" '.*has to be shorter.*' "$(refusal --node-monitor-period 1m)"
is "two intervals" '.*remove one of them.*' "$(refusal --heartbeat-interval 1m --node-status-update-frequency 5s)"
is "fail-over with etcd" '.*three votes.*' "$(refusal --failover --datastore-endpoint http://127.0.0.1:1)"

machines 'server agent' --failover --kubelet-arg node-status-update-frequency=3s \
  --kube-controller-manager-arg node-monitor-period=2s --kube-controller-manager-arg node-monitor-grace-period=9s \
  --kube-apiserver-arg default-not-ready-toleration-seconds=7 --kube-apiserver-arg default-unreachable-toleration-seconds=2
workload Deployment web 2
is "the tolerations" "7 2" "$(field pods '.items[0].spec.tolerations[*].tolerationSeconds')"
is "the server's lease" 12 "$(field lease/n1 .spec.leaseDurationSeconds -n kube-node-lease)"
is "fail-over with one vote" '.*error FailoverRefused.*needs 3 votes.*' "$(problems)"
is "a lease of fail-over" '' "$(lease 2)"

since() { field node/n2 '.status.conditions[?(@.type=="Ready")].lastTransitionTime'; }
before=$(since); sleep 22; is "an agent with rarer heartbeats stays Ready" "$before" "$(since)"
pull_plug 2
is "the node is unreachable before the default of 40 s" yes "$(within 27 '! ready n2' && echo yes)"
is "the pod is replaced" yes "$(works '[ "$(places web)" = n1 ]')"
tally
