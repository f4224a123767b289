#!/usr/bin/env bash
# The target of a move dies after one volume of a pod has switched. The other one follows, and both old directories stay.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
up 2; separate_storage; filled data n1 data; filled log n1 log
old_data=$(directory_of data); old_log=$(directory_of log)
apply <<<"{apiVersion: apps/v1, kind: Deployment, metadata: {name: db}, spec: {selector: {matchLabels: {app: db}}, template: {metadata: {labels: {app: db}},
  spec: {terminationGracePeriodSeconds: 0, containers: [{name: c, image: 'busybox:lab', command: [sleep, 1d]}],
    volumes: [{name: data, persistentVolumeClaim: {claimName: data}}, {name: log, persistentVolumeClaim: {claimName: log}}]}}}}"
await "the pod" 'k get pods -l app=db | grep Running'

# A policy holds back the switch of the second volume.
apply <<<"{apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingAdmissionPolicy, metadata: {name: pause}, spec: {
  matchConstraints: {resourceRules: [{apiGroups: [''], apiVersions: [v1], operations: [UPDATE], resources: [persistentvolumes]}]},
  validations: [{expression: \"object.spec.claimRef.name != 'log' || object.spec.nodeAffinity == oldObject.spec.nodeAffinity && !has(object.metadata.labels)\"}]}}
---
{apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingAdmissionPolicyBinding, metadata: {name: pause}, spec: {policyName: pause, validationActions: [Deny]}}"
await "the policy" "! k label --dry-run=server $(volume_of log) a=b"
for name in data log; do request VolumeMove $name "claimName: $name, nodeName: n2"; done
await "the first switch" '[ $(node_of data) = n2 ]'
[ $(node_of log) = n1 ] || broken "the policy has not held back the second switch"

power_off 2; k taint node n2 node.kubernetes.io/out-of-service=nodeshutdown:NoExecute >/dev/null
k delete validatingadmissionpolicybinding pause >/dev/null
await "the end of the second move" 'has_ended volumemove/log'
is "the nodes of the volumes" "n2 n2" "$(node_of data) $(node_of log)"
is "the old directories" "data log" "$(cat $old_data/note) $(cat $old_log/note)"
is "holds" 0 "$(holds)"
tally
