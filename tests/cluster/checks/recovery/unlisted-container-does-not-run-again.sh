#!/usr/bin/env bash
# A container that must not be restarted runs once, also if the runtime hides or loses it and the API has never heard of its start.
# What a pod has put into its own cgroup is not taken for such a container.
. "$CHECKS/lib.sh"
up; mkdir -m 777 $D/runs
state=/run/skiff-$(host_id 1)/containerd
container() { field pod/$1 ".status.containerStatuses[?(@.name=='${2:-c}')].containerID" | sed 's|.*/||'; }
ended() { field pod/$1 ".status.containerStatuses[?(@.name=='${2:-c}')].state.terminated.reason"; }
counts() { echo "echo >>/runs/$1; trap \"touch /runs/$1-stopped; exit\" TERM; sleep 1d & wait"; }
runs() { wc -l <$D/runs/$1; }
VOLUMES="volumes: [{name: r, hostPath: {path: $D/runs}}]"; MOUNTS='volumeMounts: [{name: r, mountPath: /runs}]'
for name in hidden lost; do pod $name "$(counts $name)" "restartPolicy: Never, $VOLUMES" "$MOUNTS"; done
pod finished 'echo >>/runs/finished' "restartPolicy: Never, $VOLUMES" "$MOUNTS"
apply <<<"{apiVersion: v1, kind: Pod, metadata: {name: mixed}, spec: {terminationGracePeriodSeconds: 0, $VOLUMES, containers: [
  {name: once, image: 'busybox:lab', restartPolicy: Never, command: [sh, -c, '$(counts once)'], $MOUNTS},
  {name: c, image: 'busybox:lab', command: [sh, -c, '$(counts always)'], $MOUNTS}]}}"
running pod/hidden pod/lost pod/mixed
within 60 '[ "$(ended finished)" = Completed ]' || broken "a pod does not finish"
lost=$(container lost); hidden=$(container hidden)

# As Docker in a pod does, whose containers have such names.
sleep 1d & nested=$!
for dir in $(find /sys/fs/cgroup -name "*pod$(field pod/mixed .metadata.uid | tr - '?')*" -prune | grep -vE '/(cpuset|unified)/'); do
  mkdir $dir/$(printf %064d 7); echo $nested >$dir/$(printf %064d 7)/cgroup.procs
done

# As on a full disk, containerd cannot save the status of these containers at its start, and hides them.
for id in $hidden $(container finished) $(container mixed once) $(container mixed); do
  saved=$D/1/agent/containerd/io.containerd.grpc.v1.cri/containers/$id
  mount --bind -o ro $saved $saved || broken
done
lab stop $L 1
ctr -a $state/containerd.sock -n k8s.io tasks delete --force $lost >/dev/null 2>&1
within 30 ctr -a $state/containerd.sock -n k8s.io containers delete $lost || broken "cannot remove a container"
kill -9 "$(cat $state/skiff.pid)"

# As after a power cut at their start, the API does not know that the pods have run.
mapfile -t arguments <$D/1.args
lab start $L 1 "${arguments[@]}" --disable-agent
for name in hidden lost mixed; do
  within 60 k patch pod $name --subresource status --type merge -p '{"status":{"phase":"Pending","containerStatuses":null}}' || broken
done
lab stop $L 1; lab start $L 1 "${arguments[@]}"

for name in hidden lost; do
  within 60 "[[ \$(field pod/$name .status.phase) =~ Failed|Running ]]"
  is "$name: its end and its runs" "Failed ContainerStatusUnknown 1" "$(field pod/$name .status.phase) $(ended $name) $(runs $name)"
done
is "the hidden container has got SIGTERM before that" yes "$(test -e $D/runs/hidden-stopped && echo yes)"
is "a pod that had finished" "Succeeded Completed 1" "$(field pod/finished .status.phase) $(ended finished) $(runs finished)"
is "a container with the policy Always starts again" yes "$(works '[ "$(runs always)" = 2 ]')"
is "its neighbour with the policy Never does not" "ContainerStatusUnknown 1" "$(ended mixed once) $(runs once)"
is "the pod's own container" yes "$(grep -qs '^State:.[RS]' /proc/$nested/status && echo yes)"

k delete pods --all --wait=false >/dev/null
is "all containers go with their pods" yes "$(works '[ -z "$(ctr -a $state/containerd.sock -n k8s.io containers list -q)$(k get pods -o name)" ]')"
tally
