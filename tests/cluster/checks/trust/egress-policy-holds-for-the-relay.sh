#!/usr/bin/env bash
# On an agent that relays the API through a proxy, an egress policy judges the relay as it would the servers.
. "$CHECKS/lib.sh"
. "$CHECKS/hosts/proxy.bash"
proxy 3128
on 2 sh -c "ip route del default && ip route del $PRIVATE && ip route add unreachable 198.18.0.1" || broken
agent 2 api.lab.test "$(proxy_url 3128)"; within 60 ready n2 || broken "n2 does not join"
pod client '' 'nodeName: n2'; running pod/client
client=$(pod_processes "$(field pod/client .metadata.uid)" | head -n 1)
reaches() { nsenter --net --target $client curl -sk --noproxy '*' -m $((3 * SLOWDOWN)) https://10.43.0.1/version; }
allow() { apply <<<"{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: rules}, spec: {podSelector: {}, policyTypes: [Egress], egress: [$1]}}"; }
within 60 reaches || broken "the pod does not reach the API without a policy"

server='{to: [{ipBlock: {cidr: 198.18.0.1/32}}], ports: [{port: 6443}]}'
allow ''; is "no rule" yes "$(works '! reaches')"
allow "$server"; is "a rule for the server" yes "$(works reaches)"
allow '{to: [{ipBlock: {cidr: 198.18.0.2/32}}]}'; is "a rule for the agent" yes "$(works '! reaches')"
allow "$server"; agent 2 api.lab.test "$(proxy_url 3128)"
is "a rule for the server, after a restart with another port" yes "$(works reaches)"
tally
