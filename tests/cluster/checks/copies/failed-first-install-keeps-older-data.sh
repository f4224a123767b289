#!/usr/bin/env bash
# A first install with a mistyped port and no failurePolicy. Its new claim binds a volume that is older than the release, and has data.
. "$CHECKS/lib.sh"
. "$here/helm.bash"
apply <<<'{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: former}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}'
pod writer 'echo dear >/data/page-one; exec sleep 1d' 'volumes: [{name: d, persistentVolumeClaim: {claimName: former}}]' 'volumeMounts: [{name: d, mountPath: /data}]'
within 60 kept && k delete pod writer >/dev/null || broken "the file is not on the node"
# The usual way to give a volume to a claim of another name.
pv=pv/$(field pvc/former .spec.volumeName)
k patch $pv -p '{"spec":{"persistentVolumeReclaimPolicy":"Retain"}}'; k delete pvc former
k patch $pv --type json -p '[{"op":"replace","path":"/spec/claimRef","value":{"namespace":"default","name":"heir"}},
  {"op":"replace","path":"/spec/persistentVolumeReclaimPolicy","value":"Delete"}]'
chart heir 'port: 80800'; within 90 '[ $(revisions heir failed) -ge 1 ] || ! kept' || broken "the install did not fail"
within 90 '[ $(revisions heir failed) -ge 2 ] || ! kept' || broken "the install was not repeated"
is "the older volume's data" yes "$(kept && echo yes)"
tally
