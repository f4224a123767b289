#!/usr/bin/env bash
# Three servers and an agent have no uplink, and get nothing but the token. A laptop does all the rest. After the first server is lost for good,
# backups, certificates and alerts go on, and its pod starts elsewhere. A restore on a new machine brings back settings, images and volumes.
. "$CHECKS/lib.sh"; . "$CHECKS/failover/site.bash"; . "$here/images.bash"; . "$here/settings.bash"
command -v restic >/dev/null || broken "restic is not installed"
machines 'server server server agent'; receiver 8080; mkdir $D/nas
on 1 skiff kubeconfig --name shop --kubeconfig $D/kc1 >$D/laptop.yaml 2>/dev/null || broken "no kubeconfig"
from_laptop() { LAB_KUBECONFIG=$D/laptop.yaml on 0 timeout $((200 * SLOWDOWN)) "$@"; }
k() { from_laptop "${KUBECTL:-kubectl}" --cache-dir $D/cache --request-timeout 20s "$@"; }

config set volume-backups=$D/nas failover=true control-plane-vip=198.18.0.50 servicelb-pool=198.18.0.100-198.18.0.101 local-ca-domains=home.arpa \
  alert-url=http://198.18.0.254:8080/alerts alert-site=shop >/dev/null || broken "the settings are refused"
within 60 "from_laptop skiff kubeconfig --api-url https://198.18.0.50:6443 >$D/new.yaml && on 0 kubectl --kubeconfig $D/new.yaml get nodes" || wrong "no virtual IP"
mv $D/new.yaml $D/laptop.yaml
build app:dev first | from_laptop skiff image import - >$D/import 2>&1 || wrong "the import fails: $(tail -n 1 $D/import)"

# The hosts of a lab share one file system, so each node gets a folder of its own.
map=$(jq -cn --arg d $D '{nodePathMap: [range(1; 6) | {node: "n\(.)", paths: ["\($d)/\(.)/storage"]}]}')
k -n kube-system create configmap local-path-config --from-literal "config.json=$map" --dry-run=client -o json | apply
# app NAME CODE [FIELDS OF THE POD] [FIELDS OF THE CONTAINER]
app() {
  apply <<<"{apiVersion: apps/v1, kind: Deployment, metadata: {name: $1}, spec: {selector: {matchLabels: {app: $1}}, template: {metadata: {labels: {app: $1}},
    spec: {terminationGracePeriodSeconds: 1, containers: [{name: c, image: 'app:dev', command: [sh, -c, '$2'], ${4:-}}], ${3:-}}}}}"
}
k cordon n2 n3 n4 >/dev/null; app web 'cp /build /index.html; exec httpd -f -h /'
within 60 '[ "$(places web)" = n1 ]' || broken "web does not start"
k uncordon n2 n3 n4 >/dev/null; k expose deployment web --port 80 --type LoadBalancer >/dev/null
apply <<<"{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: orders, annotations: {volume.kubernetes.io/selected-node: n4,
  volume.skiff.io/backup-schedule: '* * * * *'}}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Mi}}}}"
app till 'exec sleep 1d' 'volumes: [{name: d, persistentVolumeClaim: {claimName: orders}}]' 'volumeMounts: [{name: d, mountPath: /data}]'
within 60 '[ "$(places till)" = n4 ]' || broken "till does not start"
ip=$(field service/web '.status.loadBalancer.ingress[0].ip')
is "the application at its address" yes "$(works "on 0 curl -s -m 2 $ip | grep first")"

pull_plug 1; admin_host=2
within 120 '[[ "$(places web)" = n[234] ]]'; is "the node of the lost server's pod" 'n[234]' "$(places web)"
is "the application after the loss" yes "$(works "on 0 curl -s -m 2 $ip | grep first")"
is "the alert" yes "$(within 120 grep MachineDown $D/received && echo yes)"
k create ingress web --rule 'web.home.arpa/*=web:80,tls=web-tls' --annotation kubernetes.io/tls-acme=true >/dev/null
from_laptop skiff certificate local-ca >$D/ca.crt
is "a new certificate" yes "$(works "on 0 curl -s -m 2 --cacert $D/ca.crt --resolve web.home.arpa:443:198.18.0.2 https://web.home.arpa | grep first")"
k exec deployment/till -- sh -c 'echo after the loss >/data/orders'; sleep 1; since=$(date -u +%FT%TZ)
backed_up() { k get volumebackups -o json | jq -e --arg t $since 'any(.items[]; .status.phase == "Completed" and .metadata.creationTimestamp >= $t)'; }
is "a scheduled backup" yes "$(within 130 backed_up && echo yes)"
is "the removal of the server" 0 "$(from_laptop skiff node remove n1 --yes >$D/removal 2>&1; echo $?)"
from_laptop skiff snapshot save >/dev/null || wrong "no snapshot"

for i in 2 3 4; do pull_plug $i; done; rm -rf "${D:?}"/[1-4]; lab hosts $L 5; admin_host=5
for i in 1 2 3 4; do cable $i down; done
restore() { on 5 timeout $((200 * SLOWDOWN)) skiff restore --data-dir $D/5 --node-name n5 --config /dev/null "$@" >$D/restore 2>&1 || wrong "the restore fails: $(tail -n 1 $D/restore)"; }
restore --step snapshot --token $TOKEN --volume-backups $D/nas
lab start $L 5 server --write-kubeconfig $D/kc5
restore --step volumes --kubeconfig $D/kc5 --replace-all-nodes
is "the laptop's kubeconfig" yes "$(works config)"
is "a setting" 'home.arpa \(set by system:admin\)' "$(setting local-ca-domains)"
is "the volume" yes "$(within 120 'k exec deployment/till -- grep "after the loss" /data/orders' && echo yes)"
is "the application after the restore" yes "$(within 120 "on 0 curl -s -m 2 $ip | grep first" && echo yes)"
tally
