#!/usr/bin/env bash
# A first install with a mistyped port and no failurePolicy. Its StatefulSet (whenDeleted: Delete) takes over an older claim with data.
. "$CHECKS/lib.sh"
. "$here/helm.bash"
cat >$D/diary/templates/all.yaml <<'YAML'
apiVersion: v1
kind: Service
metadata: {name: db}
spec:
  ports:
  - port: {{ .Values.port }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete}
  volumeClaimTemplates: [{metadata: {name: d}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}]
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 0
      containers: [{name: c, image: "busybox:lab", command: [sleep, 1d], volumeMounts: [{name: d, mountPath: /data}]}]
YAML
archive=$(tar -C $D -cz diary | base64 -w0)
apply <<<'{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: d-db-0}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}'
pod writer 'echo dear >/data/page-one; exec sleep 1d' 'volumes: [{name: d, persistentVolumeClaim: {claimName: d-db-0}}]' 'volumeMounts: [{name: d, mountPath: /data}]'
within 60 kept && k delete pod writer >/dev/null || broken "the file is not on the node"
uid=$(field pvc/d-db-0 .metadata.uid)
chart db 'port: 80800'; within 90 '[ $(revisions db failed) -ge 1 ] || ! kept' || broken "the install did not fail"
within 90 '[ $(revisions db failed) -ge 2 ] || ! kept' || broken "the install was not repeated"
is "the older claim" $uid "$(field pvc/d-db-0 .metadata.uid)"
is "its data" yes "$(kept && echo yes)"
tally
