#!/usr/bin/env bash
# A server that was put back from an older image of its disk reports that the bucket is ahead of it, although its revision has caught
# up. `skiff restore` asks until the abandoned snapshot is deleted, and does not take this machine for restored. A restart changes nothing.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
bucket; site 1 --disable-agent
save() { must on 1 skiff snapshot save --name $1 --kubeconfig $D/kc; }
restart() { lab start $L 1; await "the server" 'k get --raw /readyz'; }
restore() { on $1 skiff restore --step snapshot --token $TOKEN --data-dir $D/$2 "${DESTINATION[@]}" "${@:3}" 2>&1; }
named() { on 0 skiff snapshot list "${DESTINATION[@]:1}" | awk '{ print $3 }' | grep ^$1-; }
incarnations() { ns=kube-system field configmap/skiff-incarnations '.metadata.annotations.skiff\.io/incarnations'; }

save shared; lab stop $L 1; cp -a $D/1/server $D/image; restart
must k create configmap abandoned; save abandoned
is "new incarnations after a plain restart" '' "$(incarnations)"
lab stop $L 1; rm -rf $D/1/server; cp -a $D/image $D/1/server

# Without its bucket, the server writes past the revision of the abandoned snapshot.
lab start $L 1 server --disable-agent --write-kubeconfig $D/kc; await "the server" 'k get --raw /readyz'
for n in $(seq 60); do printf -- '---\n{apiVersion: v1, kind: ConfigMap, metadata: {name: c%s}}\n' $n; done | apply
lab stop $L 1; lab start $L 1 server --disable-agent --write-kubeconfig $D/kc "${DESTINATION[@]}"
is "the report" yes "$(works 'problems | grep "SnapshotsDiverged.* abandoned-n1"')"
is "new incarnations" '[0-9a-f-]{36}' "$(incarnations)"
# The changed destination gets a snapshot at once, which is then the other choice.
await "the snapshot of the new incarnation" 'named scheduled'
is "a restore on this machine" ".*has diverged.* abandoned-.*" "$(restore 1 1 | paste -sd " ")"
is "a restore of the abandoned snapshot there" ".*lacks the changes in abandoned-.*" "$(restore 1 1 --snapshot "$(named abandoned)")"

save present
is "the choices" 2 "$(restore 0 trial | grep -cE '^  (abandoned|present)-')"
python=$CHECKS/../../../target/moto/bin/python3; [ -x $python ] || python=python3
endpoint=$(printf '%s\n' "${DESTINATION[@]}" | grep ^198)
must on 0 $python -c "import boto3; boto3.client('s3', endpoint_url='http://$endpoint', region_name='us-east-1',
  aws_access_key_id='$ACCESS_KEY', aws_secret_access_key='$SECRET_KEY').delete_object(Bucket='site', Key='$(named abandoned)')"
is "the restore without the abandoned snapshot" "$(named present)" "$(restore 0 trial | sed -n 's/^restoring //p')"
save later
is "the report afterwards" '' "$(problems | grep SnapshotsDiverged)"
tally
