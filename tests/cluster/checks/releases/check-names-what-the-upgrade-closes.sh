#!/usr/bin/env bash
# Beside a cluster of the previous release, SKIFF_OLD_BINARY, the new `skiff check` names the machines that will lose their way to pods
# or through a node, and the HelmCharts that will run no Job. It refuses an upgrade that would disconnect a node with a public address.
. "$CHECKS/lib.sh"
[ -x "${SKIFF_OLD_BINARY:-}" ] || skipped "set SKIFF_OLD_BINARY to the previous release"
export SKIFF_BIN=$SKIFF_OLD_BINARY
lab hosts $L 4; up 2 --helm-job-image busybox:lab; web default site n2
check() { on $1 skiff check "${@:2}" --data-dir $D/$1 --node-name n$1 2>&1 | grep -v '^ok'; }
of_agent() { check 2 agent --server $API "$@"; }

address=$(field pod/site .status.podIP); k expose pod site --name published --type NodePort >/dev/null
within 60 on 1 curl -sf -m 2 $address && within 60 on 0 curl -sf -m 2 "198.18.0.2:$(field service/published '.spec.ports[0].nodePort')" || broken
is "nodes and published ports" '' "$(of_agent | grep admitted-networks)"
on 0 ip route add $address via 198.18.0.2; within 30 on 0 curl -sf -m 2 $address || broken "the previous release has a boundary"
is "a machine with a route" 'warning: these machines connect to pods .*: 198.18.0.254; .*' "$(of_agent | grep admitted-networks)"
is "an admitted machine" '' "$(of_agent --admitted-networks 198.18.0.254/32 | grep admitted-networks)"

on 4 ip link set eth0 down; ip -n lab-$L-1 link add eth1 type veth peer name eth1 netns lab-$L-4
on 1 sh -c 'ip addr add 198.19.1.1/24 dev eth1; ip link set eth1 up'; on 0 ip route add 198.19.1.0/24 via 198.18.0.1
on 4 sh -c 'ip addr add 198.19.1.2/24 dev eth1; ip link set eth1 up; ip route add default via 198.19.1.1'
within 30 on 4 ping -c 1 -W 1 198.18.0.254 || broken "the previous release does not route"
is "a machine behind the node" 'warning: this node routes for 198.19.1.2; .*' "$(check 1 server | grep admitted-networks)"

tenant shop
for namespace in shop kube-system; do
  apply -n $namespace <<<"{apiVersion: helm.cattle.io/v1, kind: HelmChart, metadata: {name: web}, spec: {repo: 'http://198.18.0.254', chart: web}}"
done
is "charts" 'warning: the HelmChart shop/web runs no Job[^:]*: create the HelmChart in kube-system with `targetNamespace: shop`, [a-z ]*' \
  "$(check 1 server | grep HelmChart)"

on 3 ip address add 203.0.113.3/24 dev eth0; lab start $L 3 agent --server $API --token $AGENT_TOKEN --node-ip 203.0.113.3
is "a public address" yes "$(works "check 1 server | grep '^error: .*203.0.113.3.*wireguard-native'")"
is "a chosen backend" '' "$(check 1 server --flannel-backend vxlan | grep 203.0.113.3)"
tally
