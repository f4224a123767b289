#!/usr/bin/env bash
# A broken webhook, and then a policy that removes the lease, keep a node from holding it. Each is one report, which ends with its cause.
. "$CHECKS/lib.sh"
. "$CHECKS/failover/site.bash"
machines 'server server witness agent' --failover
workload StatefulSet db 4
within 60 has_lease 4 'Held default/db-0' || wrong "the lease is $(lease 4)"

rules='[{apiGroups: [""], apiVersions: [v1], operations: [UPDATE], resources: [nodes]}]'
conditions="[{name: node, expression: \"request.userInfo.username == 'system:node:n4'\"}]"
# probe HOST prints the annotations that this server would store for the node.
probe() { admin_host=$1 k --as system:node:n4 --as-group system:nodes annotate node n4 probe=1 --dry-run=server -o 'jsonpath={.metadata.annotations}' 2>&1; }
# A node writes its lease when it stops, and after every start.
start() { : >$D/4.log; lab start $L 4; }
reports() { grep -c 'must let nodes set the annotation' $D/4.log; }

apply <<<"{apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingWebhookConfiguration, metadata: {name: gone}, webhooks: [{
  name: gone.example.com, clientConfig: {service: {namespace: default, name: gone}}, rules: $rules, matchConditions: $conditions,
  sideEffects: None, admissionReviewVersions: [v1]}]}"
is_broken_at() { [[ $(probe $1) = *gone.example.com* ]]; }
within 30 'is_broken_at 1 && is_broken_at 2' || broken "the webhook has no effect"
agent=$(pid 4); lab stop $L 4
within 30 "! kill -0 $agent" || wrong "the agent does not stop"
is "the advice at a stop" 1 "$(grep -c 'cannot give the lease .* a webhook' $D/4.log)"
start
is "a report after the start" yes "$(works reports)"
is "the status with a broken webhook" yes "$(works 'problems | grep "LeaseRefused node/n4"')"
k delete validatingwebhookconfiguration gone >/dev/null
is "the status without the webhook" yes "$(works '! problems | grep LeaseRefused')"
is "reports of the webhook" 1 "$(reports)"

apply <<END
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicy
metadata: {name: strip}
spec:
  failurePolicy: Fail
  reinvocationPolicy: Never
  matchConstraints: {resourceRules: $rules}
  matchConditions: $conditions
  mutations: [{patchType: JSONPatch, jsonPatch: {expression: '[JSONPatch{op: "remove", path: "/metadata/annotations/failover.skiff.io~1lease"}]'}}]
---
{apiVersion: admissionregistration.k8s.io/v1, kind: MutatingAdmissionPolicyBinding, metadata: {name: strip}, spec: {policyName: strip}}
END
is_stripped_at() { [[ $(probe $1) = *probe* && $(probe $1) != */lease* ]]; }
within 30 'is_stripped_at 1 && is_stripped_at 2' || broken "the policy has no effect"
lab stop $L 4 KILL; start
is "the status with the policy" yes "$(works 'problems | grep "LeaseRefused node/n4"')"
sleep 20
is "reports of the policy" 1 "$(reports)"
k delete mutatingadmissionpolicybinding strip >/dev/null
is "the lease without the policy" yes "$(works has_lease 4 'Held default/db-0')"
is "the status without the policy" yes "$(works '! problems | grep LeaseRefused')"
tally
