# shellcheck shell=bash
# Situations that the seeded faults do not reach. Each case needs three machines, and leaves them running without its pods.

# workload KIND NAME SCRIPT FIELDS: its pod has the claim NAME at /data. FIELDS are further ones of the pod.
workload() {
  k apply -f - >/dev/null <<YAML
{apiVersion: apps/v1, kind: $1, metadata: {name: $2}, spec: {selector: {matchLabels: {app: $2}}, template: {metadata: {labels: {app: $2}},
  spec: {automountServiceAccountToken: false, ${4:+$4,}
    volumes: [{name: data, persistentVolumeClaim: {claimName: ${CLAIM:-$2}}}${VOLUME:+, $VOLUME}],
    containers: [{name: c, image: '$IMAGE', command: [sh, -c, '$3'], volumeMounts: [{name: data, mountPath: /data, subPath: $2}]}]}}}}
YAML
}
IDLE='trap exit TERM; sleep 1d & wait'

# runs_on NAME NODE
runs_on() {
  k get pods -l "app=$1" -o json | jq -e --arg node "$2" 'any(.items[]; .spec.nodeName == $node and .status.containerStatuses[0].ready)'
}
end_case() { k delete --ignore-not-found --timeout "${WAIT_SECS}s" deployment,statefulset,pvc "$@" >/dev/null; }

# skiff is killed while one of its threads waits for a suspended volume, and the standby is lost. The writer goes on with all rows.
killed_skiff_that_waits_for_its_volume() {
  local minor pid
  # Fail-over leaves a pod with this selector alone, so no watchdog resets the machine.
  NODE=vm1 start_writer file file file
  await_rows file
  await_paired
  minor=$(on 1 "findmnt -no SOURCE $(mount_of file)" | tr -dc 0-9)
  pid=$(on 1 'systemctl show -P MainPID skiff-agent')

  # A suspension by hand lasts for as long as the trial needs. skiff itself creates the directory of a subPath.
  on 1 "sync; echo 3 >/proc/sys/vm/drop_caches; drbdsetup suspend-io $minor"
  CLAIM='file' workload Deployment reader "$IDLE"
  until_true on 1 "grep -qE 'drbd|ext4_mkdir|ext4_lookup' /proc/$pid/task/*/stack"
  cut_from_all "$(standby_of file)"
  crash_skiff 1

  until_true stage_is file Alone
  is "the reports of a rescue" 1 "$(grep -c 'skiff was killed while the volume' "$D/logs/vm1.log")"
  await_rows file
  verify_rows file
  recover file
  end_case reader file
}

# The pod prefers a node without DRBD, where its local volume must not be created.
local_claim_beside_a_replicated_one() {
  local program
  program=$(on 3 'command -v drbdsetup')
  on 3 "mv $program $program.away"
  claim mixed
  CLASS=local-path claim beside
  VOLUME='{name: beside, persistentVolumeClaim: {claimName: beside}}' workload Deployment mixed "$IDLE" 'affinity: {nodeAffinity: {
    preferredDuringSchedulingIgnoredDuringExecution: [{weight: 100, preference: {matchFields: [{key: metadata.name, operator: In, values: [vm3]}]}}]}}'

  until_true k wait --for condition=Available deployment/mixed --timeout 5s
  on 3 "mv $program.away $program"
  end_case mixed beside
}

# What a pod writes at its end without a flush survives the shutdown of the owner.
shutdown_hands_over() {
  local owner standby
  claim orderly
  workload StatefulSet orderly 'trap "echo saved >/data/state; exit" TERM; sleep 1d & wait'
  until_true k wait --for condition=Ready pod/orderly-0 --timeout 5s
  await_paired
  owner=$(owner_of orderly) standby=$(standby_of orderly)

  on "$owner" 'systemctl poweroff --no-block'
  until_true runs_on orderly "vm$standby"
  is "the state of the stopped pod" saved "$(k exec orderly-0 -- cat /data/state)"
  until_true eval "! is_on $owner"
  boot "$owner"
  until_true holds_lease "$owner"
  end_case orderly
}

# The owner dies with a pod that may run only there. The standby takes the volume when that selector is removed.
corrected_selector_frees_the_volume() {
  local standby
  claim pinned
  workload Deployment pinned "$IDLE" 'nodeSelector: {kubernetes.io/hostname: vm1}'
  until_true runs_on pinned vm1
  await_paired
  standby=$(standby_of pinned)

  cut_power 1
  until_true eval '{ sk status || true; } | grep "keeps the volume of claim default/pinned"'
  k patch deployment pinned --type json -p '[{"op": "remove", "path": "/spec/template/spec/nodeSelector"}]' >/dev/null
  until_true runs_on pinned "vm$standby"
  boot 1
  await_paired
  end_case pinned
}
