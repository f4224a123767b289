#!/usr/bin/env bash
# Pods reach the API although their node cannot connect to the address that the server advertises: on an agent that has joined at another
# address, and on a server whose router does not forward connections from inside. The agent stops relaying when the address answers.
. "$CHECKS/lib.sh"
PUBLIC=198.18.1.1
# The agent joins at 198.18.0.1, and nobody has the public address yet.
up 2 --advertise-address $PUBLIC --tls-san 198.18.0.1
for node in n1 n2; do pod $node '' "nodeName: $node"; done; running pod/n1 pod/n2
within 30 "k get endpointslice kubernetes | grep -F $PUBLIC" || broken "the server advertises another address"
reaches() { nsenter --net --target "$(pod_processes "$(field pod/$1 .metadata.uid)" | head -n 1)" curl -sk -m $((3 * SLOWDOWN)) https://10.43.0.1/version; }
is "the server's pod" yes "$(works reaches n1)"
is "the agent's pod" yes "$(works reaches n2)"

allow() { apply <<<"{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: rules}, spec: {podSelector: {}, policyTypes: [Egress], egress: [$1]}}"; }
allow ''; is "no egress rule" yes "$(works '! reaches n1 && ! reaches n2')"
allow "{to: [{ipBlock: {cidr: $PUBLIC/32}}], ports: [{port: 6443}]}"; is "a rule for the advertised address" yes "$(works 'reaches n1 && reaches n2')"

on 1 ip address add $PUBLIC/32 dev lo && on 2 ip route add $PUBLIC via 198.18.0.1 || broken
is "the agent's pod once the address answers" yes "$(works "on 2 nft list ruleset | grep -F $PUBLIC && reaches n2")"
tally
