#!/usr/bin/env bash
# The procedure of docs/tasks/os-updates.md reboots three servers with fail-over. Each step finds a quorum, a replicated site keeps a
# ready pod, no watchdog fires, and a local volume keeps its data on its node.
. "$CHECKS/lib.sh"
. "$CHECKS/failover/site.bash"
machines 'server server server' --failover
apply <<<'{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}'
workload Deployment site 0 '' 2; k create poddisruptionbudget site --selector app=site --min-available 1 >/dev/null
workload StatefulSet db 2 'volumes: [{name: d, persistentVolumeClaim: {claimName: data}}]'
k patch statefulset db -p '{"spec":{"template":{"spec":{"containers":[{"name":"c","volumeMounts":[{"name":"d","mountPath":"/data"}]}]}}}}' >/dev/null
within 90 k exec db-0 -- sh -c 'echo kept >/data/row' || broken "the volume is not mounted"
home=$(places db)
is_settled() { [ "$(places site | wc -w) $(places db)" = "2 $home" ]; }
is_whole() { [ "$(on $admin_host skiff member status --kubeconfig $D/kc$admin_host | awk '$3 == "up"' | wc -l)" = 3 ]; }

for i in 3 2 1; do
  admin_host=$((i % 3 + 1))
  within 60 is_whole || wrong "before n$i, not all servers are up"
  k drain n$i --ignore-daemonsets --delete-emptydir-data --timeout $((90 * SLOWDOWN))s >/dev/null 2>&1 || wrong "n$i cannot be drained"
  lab stop $L $i; pull_plug $i
  is "a write while n$i is off" yes "$(works k create configmap without-$i)"
  is "the site while n$i is off" '.+' "$(places site)"
  boot $i
  within 90 "is_whole && ready n$i" || wrong "n$i does not come back: $(tail -n 1 $D/$i.log)"
  k uncordon n$i >/dev/null
  within 90 is_settled || wrong "after n$i, the pods are on $(places site) and $(places db)"
done
is "the row" yes "$(works 'k exec db-0 -- grep kept /data/row')"; is "resets" '' "$(resets)"; tally
