#!/usr/bin/env bash
# A connection from before a NetworkPolicy does not let the next sandbox with that address pass it.
. "$CHECKS/lib.sh"
crictl() { on 1 env SKIFF_DATA_DIR=$D/1 skiff crictl "$@"; }
answers() { k logs pinger | grep -c 'bytes from'; }

up 1
# Each run is process 1, so its pings have the same ID.
pod pinger 'exec ping 198.18.0.254'
within 60 '[ $(answers) -gt 1 ]' || broken "a pod without a policy does not reach host 0"
on 1 sysctl net.netfilter.nf_conntrack_icmp_timeout=300
address=$(field pod/pinger .status.podIP)

apply <<<'{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: jail}, spec: {podSelector: {}, policyTypes: [Egress]}}'
within 30 '! k exec pinger -- ping -c1 -W1 198.18.0.254' || broken "the policy has no effect"
crictl stopp "$(crictl pods -q)" || broken
within 90 '[ $(field pod/pinger ".status.containerStatuses[0].restartCount") -gt 0 ] && k exec pinger -- true' || broken "the pod does not start again"
[ "$(field pod/pinger .status.podIP)" = "$address" ] || broken "the pod has another address"

sleep 3
[ "$(answers)" = 0 ]
verdict $? "$(answers) pings have passed a deny-all policy"
