#!/usr/bin/env bash
# A first install that failed recovers without a failurePolicy, even if the correction changes an immutable field.
# If it has taken over an older claim, it is not uninstalled.
. "$CHECKS/lib.sh"
. "$here/helm.bash"
apply <<<'{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: heir}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}'
pod writer 'echo dear >/data/page-one; exec sleep 1d' 'volumes: [{name: d, persistentVolumeClaim: {claimName: heir}}]' 'volumeMounts: [{name: d, mountPath: /data}]'
within 60 kept && k delete pod writer >/dev/null || broken "the file is not on the node"

chart fresh 'port: 80800, mode: ReadWriteOncePod'; within 90 '[ $(revisions fresh failed) -ge 1 ]' || broken "the install did not fail"
chart fresh 'port: 8080'
is "the corrected first install is deployed" yes "$(within 120 serves_on fresh 8080 && echo yes)"

chart heir 'port: 80800' 'takeOwnership: true'; within 90 '[ $(revisions heir failed) -ge 2 ] || ! kept' || broken "the install was not repeated"
chart heir 'port: 8080' 'takeOwnership: true'
is "the install that took over a claim is deployed" yes "$(works serves_on heir 8080)"
is "the claim that was taken over has its data" yes "$(kept && echo yes)"
tally
