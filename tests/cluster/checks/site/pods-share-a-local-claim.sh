#!/usr/bin/env bash
# A local claim may be ReadWriteMany. All its pods run on one node, and backups, clones, moves, restores and a dead node concern all of them.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
site 3
many() { apply <<<"{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: $1}, spec: {accessModes: [ReadWriteMany], resources: {requests: {storage: 200Mi}}, ${2:-}}}"; }
# writers NAME REPLICAS: each pod appends "POD NUMBER" to the claim's log, syncs, and then acknowledges it.
writers() {
  apply <<<"{apiVersion: apps/v1, kind: Deployment, metadata: {name: $1}, spec: {replicas: $2, selector: {matchLabels: {app: $1}},
    template: {metadata: {labels: {app: $1, claim: data}}, spec: {terminationGracePeriodSeconds: 1,
      volumes: [{name: d, persistentVolumeClaim: {claimName: data}}, {name: l, hostPath: {path: $LEDGER}}],
      containers: [{name: c, image: 'busybox:lab', volumeMounts: [{name: d, mountPath: /data}, {name: l, mountPath: /ledger}], command: [sh, -c,
        'n=0; while n=\$((n + 1)); do echo \$HOSTNAME \$n >>/data/log && sync /data/log && echo \$HOSTNAME \$n >>/ledger/data; sleep 0.2; done']}]}}}}"
}
pods() { k get pods -l claim=data -o json | jq -r ".items[] | select(.metadata.deletionTimestamp == null and .status.phase == \"Running\") | $1"; }
all_write() {   # all_write CASE NODE
  await "four pods" '[ $(pods .metadata.name | wc -l) = 4 ]' 150
  is "$1: the nodes of the volume and the pods" "$2 $2 $2 $2 $2" "$(node_of data) $(pods .spec.nodeName | xargs)"
  local pod; for pod in $(pods .metadata.name); do await "$1: a line of $pod" "grep -q $pod $(directory_of data)/log"; done
}

# The first server must outlive the volume's node.
k cordon n1 >/dev/null
writers web 3; writers worker 1; many data
await "the claim" '[ "$(field pvc/data .status.phase)" = Bound ]'
first=$(node_of data); second=n$((5 - ${first#n}))
all_write "the start" "$first"
is "the access mode" ReadWriteMany "$(field pvc/data '.status.accessModes[*]')"

pod astray '' "nodeName: $second, volumes: [{name: d, persistentVolumeClaim: {claimName: data}}]" 'volumeMounts: [{name: d, mountPath: /data}]'
is "a pod that names another node is told" yes "$(works 'warnings involvedObject.name=astray | grep -i "affinity\|node"')"
is "its phase" 'Pending|Failed' "$(field pod/astray .status.phase)"; k delete pod astray >/dev/null

mark data; backup data running; unpack running
is "the backup's guarantee" Frozen "$(field volumebackup/running .status.consistency)"
is "lines that the backup lacks" 0 "$(missing $D/data.marked $D/out/data/log)"

many copy "$(from_backup running)"; first_sight copy log >$D/seen
is "lines that a claim from the backup lacks" 0 "$(missing $D/data.marked $D/seen)"
mark data; many clone 'dataSource: {kind: PersistentVolumeClaim, name: data}'; first_sight clone log >$D/seen
is "lines that a clone lacks" 0 "$(missing $D/data.marked $D/seen)"

must volume move data --to $second --yes; all_write "a move" $second
mark data; is "lines lost in the move" 0 "$(lost data)"

backup data moved; before=$(pods .metadata.name); touch $(directory_of data)/after-the-backup
must volume restore data --backup moved --yes; all_write "a restore" $second
is "pods from before the restore" 0 "$(pods .metadata.name | grep -cxF "$before")"
is "lines lost in the restore" 0 "$(lost data)"
is "the later file" fails "$(outcome test -e $(directory_of data)/after-the-backup)"

backup data last; power_off ${second#n}; await "the node to count as lost" "! ready $second"
is "pods on other nodes while the volume's node is down" "" "$(pods .spec.nodeName | grep -v $second)"
k taint node $second node.kubernetes.io/out-of-service=nodeshutdown:NoExecute >/dev/null
must volume move data --to $first --from-backup --yes; all_write "a dead node" $first
is "lines lost with the node" 0 "$(lost data)"
is "holds" 0 "$(holds)"
tally
