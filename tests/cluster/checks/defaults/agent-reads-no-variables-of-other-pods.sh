#!/usr/bin/env bash
# With the certificates of an agent, no list or watch shows the variables or annotations of a pod on another node. The addresses and labels
# that NetworkPolicies need stay readable.
. "$CHECKS/lib.sh"
up 1 --disable-agent; register gateway
pod shop '' 'nodeName: other' 'env: [{name: PASSWORD, value: hush}]'
as() { on 0 curl -sk -m 10 --cert $D/gateway.$1 --key $D/gateway.key "$API/api/v1/$2"; }

for user in kubelet proxy; do
  for query in '' fieldSelector=spec.nodeName=other fieldSelector=metadata.name=shop; do
    for form in '' watch=1 skiffSync=1 'watch=1&skiffSync=1'; do
      is "$user with $query&$form" '' "$(as $user "namespaces/default/pods?timeoutSeconds=1&$query&$form" | grep -o hush)"
    done
  done
  is "$user by name" '' "$(as $user namespaces/default/pods/shop | grep -o hush)"
done
is "the labels" '.*"app":"shop".*' "$(as proxy 'pods?skiffSync=1')"
tally
