# Sourced by the checks of volume backups and moves, after lib.sh. `ns=NAME FUNCTION` works in another namespace.
command -v restic >/dev/null || broken "restic is not installed"
ns=default
host=1
STORE=$D/backups
DESTINATION=("--volume-backups=$STORE")
# No pod owns it, so it outlasts every node. Writers acknowledge their lines here.
LEDGER=$D/ledger
mkdir -m 777 $STORE $LEDGER
export RESTIC_CACHE_DIR=$D/restic-cache

k() { on $host "${KUBECTL:-kubectl}" --cache-dir $D/cache -n $ns "$@"; }
second() { host=2 LAB_KUBECONFIG=$D/kc2 "$@"; }   # runs a function against a server on host 2
volume() { on $host timeout $((${COMMAND_SECS:-150} * SLOWDOWN)) skiff volume "$@" --kubeconfig "${LAB_KUBECONFIG:-$D/kc}" </dev/null; }
problems() { on $host env SKIFF_DATA_DIR=$D/$host skiff status -o json | jq -r '.problems[] | [.[] | strings] | join(" ")'; }

# give_up TEXT: ends the check as wrong, after printing what the cluster says.
give_up() {
  k get volumebackups,volumerestores,volumemoves -A -o json | jq -c '.items[] | [.kind, .metadata.name, .status]'
  k get pods,pvc -A -o wide; warnings | tail -n 10; grep -aE 'WARN|ERROR' $D/[1-9].log | tail -n 20 | cut -c1-300
  wrong "$1"
}
must() { local saw; saw=$("$@" 2>&1) || { echo "$saw"; give_up "$* fails: ${saw##*$'\n'}"; }; }
await() { within "${3:-90}" "$2" || give_up "timed out waiting for $1"; }   # await WHAT CODE [SECONDS]
outcome() { "$@" >&2 && echo succeeds || echo fails; }

# site NODES [server flags]: a cluster that makes backups only on request.
site() { up $1 "${DESTINATION[@]}" --volume-backup-schedule-cron never "${@:2}"; separate_storage; }
# The hosts of a lab share one file system, so each node gets a folder of its own.
separate_storage() {
  local map; map=$(jq -cn --arg d $D '{nodePathMap: [range(1; 6) | {node: "n\(.)", paths: ["\($d)/\(.)/storage"]}]}')
  k -n kube-system create configmap local-path-config --from-literal "config.json=$map" --dry-run=client -o json | ns=kube-system apply
}
# bucket: starts moto on host 0, and makes it the destination.
bucket() {
  local python=$CHECKS/../../../target/moto/bin/python3 port; [ -x $python ] || python=python3
  lab hosts $L 1; mkfifo $D/s3.in
  on 0 $python $CHECKS/../../api/s3_server.py site 198.18.0.254 <>$D/s3.in >$D/s3.out 2>$D/s3.log & disown
  within 90 test -s $D/s3.out || broken "moto does not start: $(tail -n 1 $D/s3.log)"
  read -r port ACCESS_KEY SECRET_KEY <$D/s3.out
  use_bucket 198.18.0.254:$port
}
use_bucket() {   # use_bucket ENDPOINT
  DESTINATION=(--volume-backups=s3 --s3 --s3-insecure --s3-endpoint "$1" --s3-bucket site --s3-access-key "$ACCESS_KEY" --s3-secret-key "$SECRET_KEY")
}

# claim NAME [NODE] [FIELDS OF THE SPEC]: without a node, the scheduler chooses one.
claim() {
  apply <<<"{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: $1, annotations: {${2:+volume.kubernetes.io/selected-node: $2}}},
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 200Mi}}, ${3:-}}}"
}
from_backup() { echo "dataSourceRef: {apiGroup: volume.skiff.io, kind: VolumeBackup, name: $1}"; }
volume_of() { echo pv/$(field pvc/$1 .spec.volumeName); }
directory_of() { realpath -ms "$(k get $(volume_of $1) -o json | jq -r '.spec | (.hostPath // .local).path')"; }
node_of() { field $(volume_of $1) '.spec.nodeAffinity.required.nodeSelectorTerms[0].matchExpressions[0].values[0]'; }
# filled NAME NODE TEXT: a claim without a pod, whose file "note" has the text.
filled() { claim $1 $2; await "the volume of $1" "[ \"\$(field pvc/$1 .status.phase)\" = Bound ]"; echo "$3" >$(directory_of $1)/note; }
# user POD CLAIM [SHELL CODE] [FIELDS OF THE CONTAINER]: a pod with the claim at /data.
user() { pod $1 "${3:-}" "volumes: [{name: d, persistentVolumeClaim: {claimName: $2}}]" "volumeMounts: [{name: d, mountPath: /data}], ${4:-}"; }
# first_sight CLAIM FILE: prints the file as a new pod finds it when it starts.
first_sight() { user $1 $1 "cat /data/$2; echo end; exec sleep 1d" >&2; within 120 "k logs $1 | grep -qx end"; k logs $1 2>&1 | grep -vx end; }

# stateful NAME IMAGE CODE [FIELDS OF THE POD]: a StatefulSet with the claim NAME at /data, and the ledger.
stateful() {
  apply <<<"{apiVersion: apps/v1, kind: StatefulSet, metadata: {name: $1}, spec: {selector: {matchLabels: {app: $1}},
    template: {metadata: {labels: {app: $1}}, spec: {terminationGracePeriodSeconds: ${GRACE_SECS:-2},
      volumes: [{name: d, persistentVolumeClaim: {claimName: $1}}, {name: l, hostPath: {path: $LEDGER, type: DirectoryOrCreate}}],
      containers: [{name: c, image: '$2', command: [sh, -c, $(jq -n --arg code "$3" '$code')],
        volumeMounts: [{name: d, mountPath: /data}, {name: l, mountPath: /ledger}]}], ${4:-}}}}}"
}
# writer NAME NODE [FIELDS OF THE CLAIM'S SPEC]: appends "INSTANCE NUMBER" to /data/log, syncs, and then acknowledges it.
writer() {
  claim "$@"
  stateful $1 busybox:lab 'read me </proc/sys/kernel/random/uuid; n=0
    while n=$((n + 1)); do echo $me $n >>/data/log && sync /data/log && echo $me $n >>/ledger/'$1'; sleep 0.2; done'
  writes $1
}
lines() { cat $LEDGER/$1 2>/dev/null | wc -l; }
writes() { await "a write of $1" "[ \$(lines $1) -gt $(lines $1) ]" "${2:-120}"; }
mark() { cp $LEDGER/$1 $D/$1.marked; }   # remembers what has been acknowledged so far
missing() { grep -cvxFf "$2" "$1"; }     # missing EXPECTED FOUND: the number of lines
lost() { missing $D/$1.marked $(directory_of $1)/log; }
overlaps() { cut -d ' ' -f 1 $LEDGER/$1 | uniq | sort | uniq -d | wc -l; }   # instances that wrote again after a later one
holds() { k get pv -o json | jq '[.items[].metadata.annotations["volume.skiff.io/held-by"] // empty] | length'; }

request() { apply <<<"{apiVersion: volume.skiff.io/v1, kind: $1, metadata: {name: $2}, spec: {$3}}"; }   # request KIND NAME SPEC
phase() { field $1 .status.phase; }
has_ended() { [[ $(phase $1) =~ Completed|Failed ]]; }
completes() { await "the end of $1" "has_ended $1" "${2:-150}"; [ "$(phase $1)" = Completed ] || give_up "$1 fails: $(field $1 .status.message)"; }
backup() { request VolumeBackup $2 "claimName: $1"; completes volumebackup/$2; }   # backup CLAIM NAME
completed() { k get volumebackups -o json | jq -r --arg c $1 '.items[] | select(.spec.claimName == $c and .status.phase == "Completed") | .metadata.name'; }
repository_of() { field volumebackup/$1 .status.repository; }

# stock REPOSITORY ARGUMENTS...: restic by itself, on a host outside the cluster.
stock() (
  settings=$(on 0 skiff volume restic-env $1 --token $TOKEN "${DESTINATION[@]}") || exit
  eval "$settings"
  AWS_ACCESS_KEY_ID=${ACCESS_KEY:-} AWS_SECRET_ACCESS_KEY=${SECRET_KEY:-} on 0 timeout $((100 * SLOWDOWN)) restic "${@:2}"
)
# unpack BACKUP: restores it with stock restic to $D/out/data.
unpack() { rm -rf $D/out; must stock $(repository_of $1) restore $(field volumebackup/$1 .status.snapshotId) --target $D/out; }

# Patterns for the files that tell whether a pod of host 1 is frozen, with both versions of cgroups and both drivers.
FREEZERS=(/sys/fs/cgroup/{"freezer/kubepods-$(host_id 1)/"{,"*/"}"pod*/freezer.state","kubepods?$(host_id 1)*/"{,"*/"}"*pod*/cgroup.freeze"})
# shellcheck disable=SC2068 # The patterns are expanded here.
is_frozen() { grep -qsxE 'FROZEN|1' ${FREEZERS[@]}; }
# restore_site: brings the cluster back on the empty host 2, with the steps of `skiff restore` for machines without a service.
restore_site() {
  lab hosts $L 2
  must on 2 skiff restore --step snapshot --token $TOKEN --data-dir $D/2 --node-name n2 "${DESTINATION[@]}"
  lab start $L 2 server --write-kubeconfig $D/kc2 --token $TOKEN --volume-backup-schedule-cron never "${DESTINATION[@]}"
  export LAB_KUBECONFIG=$D/kc2; host=2
  await "the restored server" 'k get --raw /readyz'
  must on 2 timeout $((200 * SLOWDOWN)) skiff restore --step volumes --data-dir $D/2 --node-name n2 --kubeconfig $D/kc2 --replace-node n1
}
