#!/usr/bin/env bash
# From a laptop, `skiff config` changes backups, alerts, fail-over, addresses, certificates, log forwarding and registries on two servers, a
# witness and an agent, none of which restarts. Wrong values and other users are refused. Secrets are not shown, and reach only who needs them.
. "$CHECKS/lib.sh"; . "$CHECKS/failover/site.bash"; . "$here/settings.bash"
command -v restic >/dev/null || broken "restic is not installed"
echo '{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: RequestResponse, nonResourceURLs: ["/v1-skiff/*"]}]}' >$D/audit.yaml
machines 'server server witness agent' --audit-policy-file $D/audit.yaml --audit-log-path $D/audit.log
laptop 198.18.0.2; receiver 8080; mkdir $D/nas; pids=$(cat $D/?.pid)
background 0 python3 $CHECKS/registry.py $D/busybox.tar

is "a default" '5 \(default\)' "$(setting snapshot-retention)"
for wrong in snapshot-retention=0 volume-backups=$D/missing volume-backups=s3 alert-url=nonsense control-plane-vip=10.43.0.9 acme-domains=example.com \
  snapshot-schedule-cron=daily "snapshot-schedule-cron=0 0 31 2 *" control-plane-vip=198.18.0.4 s3=true node-ip=198.18.0.9 typo=1 private-registry=$D/audit.log; do
  is "the status after $wrong" 1 "$(config set "$wrong" >/dev/null; echo $?)"
done
is "what these have changed" '' "$(config -o json | jq -r '.[] | select(.origin != "default") | .name')"
tenant shop
is "a change by an editor" 403 "$(api /v1-skiff/settings -X PATCH -H "$(bearer "$(token shop edit)")" -d '{"failover":["true"]}')"
is "the settings of nodes, for an editor" '401|403' "$(api /v1-skiff/settings/node -H "$(bearer "$(token shop edit)")" -d '{"fingerprint":""}')"
is "a path in the place of a file's content" 400 "$(admin /v1-skiff/settings -X PATCH -d '{"private-registry":["/etc/passwd"]}')"

echo "{mirrors: {shop.test: {endpoint: ['http://198.18.0.254:5000']}}, configs: {'198.18.0.254:5000': {auth: {username: u, password: p}}}}" >$D/r.yaml
config set -f - >/dev/null <<END || broken "the settings are refused"
volume-backups: $D/nas
alert-url: http://198.18.0.254:8080/alert-hush
alert-heartbeat-url: http://198.18.0.254:8080/life-hush
failover: true
servicelb-pool: 198.18.0.100-198.18.0.101
control-plane-vip: 198.18.0.50
local-ca-domains: home.arpa
log-forward-url: http://198.18.0.254:8080
log-forward-header: Key=log-hush
private-registry: $D/r.yaml
END
rm $D/r.yaml

on 2 skiff snapshot save --name now --kubeconfig $D/kc2 >/dev/null
is "a snapshot at the destination" yes "$(works "ls $D/nas/now-*")"
is "a sign of life" yes "$(works grep life-hush $D/received)"
is "the lease of the agent" yes "$(works '[[ "$(lease 4)" = Held* ]]')"
laptop 198.18.0.50; is "the API at the virtual IP, with its certificate" yes "$(works config)"

k run private --image shop.test/private --overrides '{"spec":{"nodeName":"n4"}}' -- sh -c 'echo hello; exec sleep 1d' >/dev/null
is "a pull through the mirror, with its password" yes "$(works '[ $(field pod/private .status.phase) = Running ]')"
is "the logs of the agent" yes "$(works grep '^198.18.0.4 .* log-hush' $D/received)"
web default shop; k patch service shop -p '{"spec":{"type":"LoadBalancer","ports":[{"port":80}]}}' >/dev/null
is "an address from the pool" yes "$(works '[[ $(field service/shop ".status.loadBalancer.ingress[0].ip") = 198.18.0.10[01] ]]')"
k create ingress shop --rule 'shop.home.arpa/*=shop:80,tls=shop-tls' --annotation kubernetes.io/tls-acme=true >/dev/null
is "a certificate of the local CA" yes "$(works k get secret shop-tls)"
apply <<<'{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: orders}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Mi}}}}'
pod till 'echo one >/data/orders; exec sleep 1d' 'nodeSelector: {kubernetes.io/hostname: n4}, volumes: [{name: d, persistentVolumeClaim: {claimName: orders}}]' \
  'volumeMounts: [{name: d, mountPath: /data}]'
running pod/till
is "a backup of the agent's volume" yes "$(works on 1 skiff volume backup orders --kubeconfig $D/kc1)"

is "secrets in the listing, the API, the status, the logs and the audit log" '' "$({ config; config -o json; k get secrets,configmaps,events -A -o yaml
  on 1 skiff status --data-dir $D/1 -o json; cat $D/?.log $D/audit.log; zcat -f $D/2/server/snapshots/now-*; } | grep -ao '[a-z]*-hush' | sort -u | xargs)"
secrets() { grep -rahoE '(alert|log)-hush' $D/$1/$2/settings.json | sort -u | xargs; }
is "the secrets of the agent" log-hush "$(secrets 4 agent)"
is "the secrets of the witness" alert-hush "$(secrets 3 server)"
is "the audit" '.*system:admin.*failover=true.*' "$(jq -c 'select(.responseStatus.code == 200 and .annotations."skiff.io/settings") | [.user.username, .annotations]' $D/audit.log)"
reports "the problems" 'Setting|Destination|Unfit|Backup[sK]' ''

laptop 198.18.0.1
k exec till -- sh -c "echo begun; until [ -e /tmp/end ]; do sleep 1; done; echo ended; exit 3" >$D/exec 2>/dev/null & session=$!
within 30 grep begun $D/exec || broken "no exec"
config reset failover control-plane-vip log-forward-url log-forward-header private-registry alert-url alert-heartbeat-url >/dev/null || broken "no reset"
is "a reset setting" 'false \(default, reset by system:admin\)' "$(setting failover)"
is "the virtual IP is given up" yes "$(works '! on 0 curl -sk -m 1 https://198.18.0.50:6443')"
is "the lease is given up" yes "$(works '[[ "$(lease 4)" != Held* ]]')"
reports "new credentials during an exec" RegistryCredentials node/n4:RegistryCredentialsWait
k exec till -- touch /tmp/end; wait $session; status=$?
is "that exec" '3 begun ended' "$status $(xargs <$D/exec)"
is "the agent and the witness forget their secrets" yes "$(works "! grep -r -e hush -e password $D/4/agent/settings.json $D/4/agent/etc $D/3/server/settings.json")"
is "restarts of containers" '0 0 0' "$(field pods '.items[*].status.containerStatuses[0].restartCount')"
is "the processes of skiff" "$pids" "$(for i in 1 2 3 4; do alive $i && pid $i; done)"
tally
