#!/usr/bin/env bash
# An admission policy undoes the write that gives a lease back. The node says so, and its guard still ends the pod that the lease lists.
. "$CHECKS/lib.sh"
. "$CHECKS/failover/site.bash"
machines 'server server witness agent' --failover
workload StatefulSet db 4
within 60 has_lease 4 'Held default/db-0' || wrong "the lease is $(lease 4)"

apply <<'END'
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicy
metadata: {name: undo}
spec:
  failurePolicy: Fail
  reinvocationPolicy: Never
  matchConstraints: {resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [UPDATE], resources: [nodes]}]}
  matchConditions: [{name: node, expression: "request.userInfo.username == 'system:node:n4'"}]
  mutations:
  - patchType: JSONPatch
    jsonPatch: {expression: '[JSONPatch{op: "replace", path: "/metadata/annotations", value: oldObject.metadata.annotations}]'}
---
{apiVersion: admissionregistration.k8s.io/v1, kind: MutatingAdmissionPolicyBinding, metadata: {name: undo}, spec: {policyName: undo}}
END
is_undone_by() {
  [ "$(admin_host=$1 k --as system:node:n4 --as-group system:nodes annotate node n4 probe=1 --dry-run=server -o json | jq .metadata.annotations.probe)" = null ]
}
within 30 'is_undone_by 1 && is_undone_by 2' || broken "the policy has no effect"

lab stop $L 4
is "warnings" 1 "$(grep -c 'must let nodes set the annotation' $D/4.log)"
is "the lease" '(Held|Revoked) default/db-0' "$(lease 4)"
is "the end of the pod" yes "$(within 30 '! processes db' && echo yes)"

lab start $L 4
is "the status" yes "$(works 'problems | grep "LeaseRefused node/n4"')"
k delete mutatingadmissionpolicybinding undo >/dev/null
is "the pod without the policy" yes "$(works processes db)"
is "the status without the policy" yes "$(works '! problems | grep LeaseRefused')"
tally
