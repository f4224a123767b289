# shellcheck shell=bash
# Claims, the records of their volumes, and the verdict on their copies.
DATA_OFFSET=$((256 << 20))

claim() {
  k apply -f - >/dev/null <<<"{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: $1},
    spec: {accessModes: [ReadWriteOnce], storageClassName: $CLASS, resources: {requests: {storage: ${SIZE:-128Mi}}}}}"
}

volumes_json() { k get replicatedvolumes.volume.skiff.io -o json --request-timeout 10s; }
# volume CLAIM FILTER: applies a filter of jq to the claim's ReplicatedVolume.
volume() { volumes_json | jq -er --arg claim "default/$1" ".items[] | select(.spec.claim == \$claim) | $2"; }
# These two print the number of a machine.
owner_of() { volume "$1" '.status.ownerNode | ltrimstr("vm")'; }
standby_of() { volume "$1" '.status.standbyNode | ltrimstr("vm")'; }
mount_of() { volume "$1" '"/run/skiff-volumes/" + .metadata.name'; }
stage_is() { volume "$1" .status.record.stage | grep -xE "$2"; }

all_paired() { volumes_json | jq -e '.items | length > 0 and all(.status.record.stage == "Paired")'; }
# A record stays Paired for a while after a fault, so the kernels have to agree.
all_connected() {
  local number expected connected=0
  expected=$(volumes_json | jq '.items | length * 2') || return
  for number in $(seq "$AGENTS"); do
    connected=$((connected + $(COMMAND_SECS=30 on "$number" 'cat /proc/drbd' | grep -cE '^ *7[0-9]{5}: cs:Connected .*ds:UpToDate/UpToDate')))
  done
  [ "$connected" = "$expected" ]
}
is_whole() { all_paired && all_connected && all_paired; }
await_paired() { [ "$CLASS" != replicated ] || until_true is_whole; }

# kernels_said PATTERN: covers all boots.
kernels_said() { grep -aiE "$1" "$D"/logs/{vm,console}*.log "$D"/[0-9]/console*.log 2>/dev/null | head -n 5 || true; }
check_kernels() { is "the kernels' reports of a split brain or a bug" '' "$(kernels_said 'drbd.*(split-brain|unrelated data)|kernel BUG|Oops:')"; }

# Copies a machine's disk of volumes to $D/diskMACHINE.img, where this host reads it much faster than the machine would.
fetch_disk() {
  on "$1" 'sync -f /var/lib/skiff/storage'
  cp --sparse=always "$D/$1/second$1.img" "$D/disk$1.img"
  e2fsck -p -E journal_only "$D/disk$1.img" >/dev/null || [ $? = 1 ]
}

# verify_copies CLAIM: its pods must have ended. Both copies have a sound file system, and the same bytes.
verify_copies() {
  local owner standby mount number path
  owner=$(owner_of "$1") standby=$(standby_of "$1") mount=$(mount_of "$1")

  # The owner keeps the volume mounted. A frozen file system has an empty journal, and does not change.
  on "$owner" "fsfreeze --freeze $mount"
  fetch_disk "$owner"
  fetch_disk "$standby"
  on "$owner" "fsfreeze --unfreeze $mount"

  for number in "$owner" "$standby"; do
    path=$(volume "$1" ".status.copies[] | select(.node == \"vm$number\" and .fate == \"Current\").path")
    rm -f "$D/copy$number"
    debugfs -R "dump ${path#/var/lib/skiff/storage}/data $D/copy$number" "$D/disk$number.img" 2>/dev/null
    e2fsck -fn "$D/copy$number?offset=$DATA_OFFSET" >"$D/logs/e2fsck.log" 2>&1 || fail "the copy of $1 on vm$number: $(<"$D/logs/e2fsck.log")"
  done
  cmp --ignore-initial $DATA_OFFSET "$D/copy$owner" "$D/copy$standby" || fail "the copies of $1 differ"
}
