#!/usr/bin/env bash
# The procedure of docs/tasks/stolen-server.md is followed with a copy of a server's disk, and a destination that keeps deleted files.
# Afterwards nothing on that disk opens the API, a later snapshot or a later volume backup, and the owner restores the earlier backup.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
. "$CHECKS/servers/servers.bash"
owner() { on 1 env SKIFF_DATA_DIR=$D/1 skiff "$@"; }
restart() { lab stop $L $1; lab start $L $1; await "n$1" "k get --raw /api/v1/nodes/n$1/proxy/healthz"; }
rotate() { TOKEN=$(owner token rotate 2>/dev/null | sed 's/.*://'); [ -n "$TOKEN" ] || give_up "the token is not rotated"; }
# save: a snapshot may fall between any two steps.
save() { must owner snapshot save; cp -a $STORE/. $D/versions; }
status() { api /version "$@"; }
with_token() { status -H "$(bearer "$1")"; }
stored_token() { field secret/robot .data.token | base64 -d; }
pod_token() { k exec app -- cat /var/run/secrets/kubernetes.io/serviceaccount/token; }

site 2 --secrets-encryption; lab hosts $L 3; server 3 --disable-agent
await "the second server" '[ "$(voters)" = "n1 n3" ]'
filled data n2 early; backup data early; pod app '' 'nodeName: n2'; running pod/app
apply <<<"{apiVersion: v1, kind: Secret, type: kubernetes.io/service-account-token,
  metadata: {name: robot, annotations: {kubernetes.io/service-account.name: default}}}"
await "the token in the Secret" '[ -n "$(stored_token)" ]'
bootstrap=$(owner token create) || broken
declare -A tokens=([Secret]=$(stored_token) [pod]=$(pod_token) [request]=$(token default default) [bootstrap]=${bootstrap#*::})
for name in "${!tokens[@]}"; do [ "$(with_token "${tokens[$name]}")" = 200 ] || broken "the token of $name does not work"; done
old=$TOKEN; first=$(repository_of early); cp -a $STORE $D/versions
eval "$(skiff volume restic-env $first --token $old "${DESTINATION[@]}")"; old_password=$RESTIC_PASSWORD
cp -a $D/3 $D/stolen; tls=$D/stolen/server/tls

must owner member remove n3; lab stop $L 3
rotate; save
must owner token delete "$bootstrap"; sed -i "s/$AGENT_TOKEN/another-agent-token/" $D/1.args
must owner certificate rotate-ca; save; restart 1; save
is "the status during the rotation" '.*RotationUnfinished.*agents n2.*' "$(problems | xargs)"
is "finishing before the agent has restarted" '.*agents.*: n2\..*' "$(owner certificate rotate-ca --finish 2>&1)"
restart 2
must owner certificate rotate-ca --finish; restart 1
is "the status before the agent's last restart" '.*RotationUnfinished.*old CAs: n2.*' "$(problems | xargs)"
restart 2; save
rotate; echo late >$(directory_of data)/note; backup data late
must k create secret generic later --from-literal word=later; save
is "the status afterwards" '' "$(problems | grep -E 'Rotation|AgentToken')"

for name in client-admin client-skiff-server client-kube-apiserver; do
  is "the certificate $name" 401 "$(status --cert $tls/$name.crt --key $tls/$name.key)"
done
is "the certificate of the proxy" 401 "$(status --cert $tls/client-auth-proxy.crt --key $tls/client-auth-proxy.key -H 'X-Remote-User: a')"
for name in "${!tokens[@]}"; do is "the old token of $name" 401 "$(with_token "${tokens[$name]}")"; done
is "the old join tokens" '401 401' "$(join a $old) $(join b $AGENT_TOKEN)"
is "the old CA vouches for the server" fails "$(outcome on 0 curl -s -o /dev/null --cacert $tls/server-ca.crt $API/version)"
is "the pod's new token" yes "$(works '[ "$(with_token "$(pod_token)")" = 200 ]')"
is "the Secret's new token" yes "$(works '[ "$(with_token "$(stored_token)")" = 200 ]')"

snapshots=("$D"/versions/on-demand-*); is "the number of snapshots" 5 ${#snapshots[@]}
for file in "${snapshots[@]}"; do
  is "the old disk reads a Secret of ${file##*/}" fails "$(outcome skiff snapshot get $file secrets/default/robot -d $D/stolen 2>/dev/null)"
  is "join tokens among the objects of ${file##*/}" 0 "$(zcat $file | grep -ac jointokens)"
done
is "the owner reads a Secret of the last snapshot" succeeds "$(outcome skiff snapshot get "${snapshots[-1]}" secrets/default/later -d $D/none --token $TOKEN 2>/dev/null)"

later=$(repository_of late)
with_old_password() { RESTIC_PASSWORD=$old_password restic --no-lock -r $D/versions/volumes/$1 "${@:2}"; }
is "what the old password lists in the old repository" 1 "$(with_old_password $first snapshots --json | jq length)"
is "the old password opens the later repository" fails "$(outcome with_old_password $later snapshots 2>/dev/null)"
is "the old token gives its password" fails "$(outcome skiff volume restic-env $later --token $old --volume-backups $D/versions 2>/dev/null)"
is "restic's keys of the two repositories" 2 "$({ with_old_password $first cat masterkey; stock $later cat masterkey; } | jq -r .encrypt | sort -u | wc -l)"

for name in early late; do unpack $name; is "stock restic restores $name for the owner" $name "$(cat $D/out/data/note)"; done
claim copy n1 "$(from_backup early)"; is "a new claim from the earlier backup" early "$(first_sight copy note)"
tally
