#!/usr/bin/env bash
# A tenant's Event about a missing directory leaves the exit code of `skiff status` alone. A directory that is missing is reported without any Event.
. "$CHECKS/lib.sh"
up; tenant a
lost() { on 1 skiff status --data-dir $D/1 -o json | jq '[.problems[] | select(.reason == "VolumeLost")] | length'; }
start() { editor a create -f - >/dev/null <<<"{apiVersion: v1, kind: Pod, metadata: {name: $1}, spec: {terminationGracePeriodSeconds: 0,
  containers: [{name: c, image: 'busybox:lab', command: [sleep, 1d], volumeMounts: [{name: v, mountPath: /v}]}], volumes: [{name: v, $2}]}}" || broken "no pod"; }
apply -n a <<<"{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}"
start user 'persistentVolumeClaim: {claimName: data}'; running -n a pod/user
volume=$(field pvc/data .spec.volumeName -n a); directory=$(field pv/$volume .spec.local.path)

start waits 'secret: {secretName: absent}'
editor a create -f - >/dev/null <<<"{apiVersion: v1, kind: Event, metadata: {name: waits.ffffffffffffffff}, type: Warning, reason: FailedMount,
  involvedObject: {kind: Pod, namespace: a, name: waits}, message: 'the directory $directory of PV $volume is missing'}" || broken "a tenant cannot write Events"
is "after a forged Event" 0 "$(lost)"

k -n a delete pod user >/dev/null; rm -r "${directory:?}"; start user 'persistentVolumeClaim: {claimName: data}'
is "without the directory" yes "$(works '[ $(lost) = 1 ]')"
editor a delete events --all >/dev/null
is "without the Events" 1 "$(lost)"
mkdir $directory; running -n a pod/user
is "with the directory" yes "$(works '[ $(lost) = 0 ]')"
tally
