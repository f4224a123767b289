#!/usr/bin/env bash
# The schedule, `skiff volume`, `skiff status` and `skiff restore` agree on which volumes are covered. A generic ephemeral volume is not,
# and its application runs again after the restore. A hand-written local volume is not either, and each of them says so.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
site 1
apply <<<"{apiVersion: apps/v1, kind: Deployment, metadata: {name: web}, spec: {selector: {matchLabels: {app: web}},
  template: {metadata: {labels: {app: web}}, spec: {terminationGracePeriodSeconds: 0,
    volumes: [{name: scratch, ephemeral: {volumeClaimTemplate: {spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Mi}}}}}}],
    containers: [{name: c, image: 'busybox:lab', command: [sleep, 1d], volumeMounts: [{name: scratch, mountPath: /scratch}]}]}}}}"
await "the application" 'k exec deploy/web -- touch /scratch/file'
filled db n1 precious

mkdir $D/photos
apply <<<"{apiVersion: v1, kind: PersistentVolume, metadata: {name: photos}, spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce],
  local: {path: $D/photos}, nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [n1]}]}]}}}}"
claim photos '' 'storageClassName: "", volumeName: photos'
await "the hand-written volume" '[ "$(phase pvc/photos)" = Bound ]'
named='.*default/photos[: ]+(is )?not backed up.*'

is "what a backup of all volumes says" "$named" "$(volume backup --all 2>&1)"
is "the claims with a backup" db "$(k get volumebackups -o json | jq -r '.items[].spec.claimName')"
is "the list" "$named" "$(volume list)"
is "the status" "$named" "$(problems)"

must on 1 skiff snapshot save --kubeconfig $D/kc
reinstall 1
must on 1 skiff restore --step snapshot --token $TOKEN --data-dir $D/1 --node-name n1 "${DESTINATION[@]}"
lab start $L 1
said=$(on 1 timeout $((150 * SLOWDOWN)) skiff restore --step volumes --data-dir $D/1 --node-name n1 --kubeconfig $D/kc 2>&1) || give_up "$said"
is "what the restore says" "$named" "$said"
is "the ordinary volume" precious "$(cat $(directory_of db)/note)"
is "the application runs" yes "$(works k exec deploy/web -- touch /scratch/new)"

must k annotate pvc photos volume.skiff.io/backup-schedule=never
is "problems once backups are declined" "" "$(problems | grep default/photos)"
tally
