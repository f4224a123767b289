#!/usr/bin/env bash
# `skiff status` names each file, port and right that an agent lacks, and each setting that has no effect, on the agent and on its server.
# After the cure, only the causes that need a restart remain.
. "$CHECKS/lib.sh"
. "$CHECKS/health/causes.bash"
restart() { lab stop $L 2; lab start $L 2 agent --server $API --token $TOKEN "$@"; }
up 2 --disable-agent --disable logging; within 90 ready n2 || broken "the agent does not join"
pod talker 'while sleep 1; do seq 500; done'; pod quiet; running pod/talker pod/quiet
shows 2 10 "a healthy agent"

lab stop $L 2
logs=$(find $D/2 -type d -path '*/default_talker_*/c'); copy=$D/2/agent/offline-copy; read_only $logs $copy
holds=$D/2/agent/kubelet/pods/$(field pod/quiet .metadata.uid)/held-volumes; mkdir -p $holds; : >$holds/cut.json
hosts=$D/2/agent/etc/containerd/certs.d; mkdir -p $hosts; mount -t tmpfs -o size=4k,mode=700 full $hosts; fallocate -l 4k $hosts/filler
echo '{mirrors: {registry.example.com: {endpoint: ["http://127.0.0.1:9"]}}}' >$D/registries.yaml
k get clusterrolebinding skiff:network-policy -o json | jq '.metadata |= {name}' >$D/binding.json; k delete -f $D/binding.json >/dev/null
background 2 sh -c "echo \$\$ >$D/other.pid; exec python3 -m http.server -b :: -d $D/bin 30999"
within 60 on 2 curl -s -m 5 http://127.0.0.1:30999 || broken "the other program does not listen"
apply <<<"{apiVersion: v1, kind: Service, metadata: {name: shop},
  spec: {type: LoadBalancer, externalTrafficPolicy: Local, healthCheckNodePort: 30999, selector: {app: quiet}, ports: [{port: 8080}]}}"
restart --container-log-max-size 1Ki --private-registry $D/registries.yaml --kube-reserved cpu=9000 --log-forward-url http://127.0.0.1:9/s3cret
k annotate pod talker change=1 >/dev/null

until_restart=(LoggingDisabled RegistriesNotApplied ReservedExceedsCapacity)
all=("${until_restart[@]}" HealthCheckPortTaken LogsNotRotated OfflineCopyNotWritten PoliciesUnknown VolumesNotReported)
shows 2 130 "the faults" "${all[@]}"
shows 1 40 "the faults at the server" "${all[@]}"
is "the secret" '' "$(grep s3cret $D/status.json)"

umount $logs $copy $hosts; rm $holds/cut.json; apply <$D/binding.json; kill "$(cat $D/other.pid)"
k annotate pod talker --overwrite change=2 >/dev/null
shows 2 100 "the status after the cure" "${until_restart[@]}"

restart --private-registry $D/registries.yaml --offline-key-file $D/absent
shows 2 60 "the status after a restart without the key" OfflineKeyUnusable
tally
