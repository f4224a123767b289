#!/usr/bin/env bash
# A node recovers from two containers with one name, with which containerd does not start. The newer one keeps running, with its log.
. "$CHECKS/lib.sh"
up; pod twin 'trap exit TERM; echo started; sleep 1d & wait'; pod other; running pod/twin pod/other
state=/run/skiff-$(host_id 1)/containerd
container() { field "pod/$1" '.status.containerStatuses[0].containerID' | sed 's|.*/||'; }
live() { on 1 env SKIFF_DATA_DIR="$D/1" skiff crictl ps -q | sort | xargs; }
first=$(container twin); other=$(container other)

# As on a full disk, containerd cannot save the container's status at its start, and hides it.
saved=$D/1/agent/containerd/io.containerd.grpc.v1.cri/containers/$first
mount --bind -o ro "$saved" "$saved" || broken
# Earlier versions did not look for hidden containers. Without its label, this one does not find it either.
ctr -a "$state/containerd.sock" -n k8s.io containers label "$first" io.kubernetes.pod.uid=other >/dev/null || broken "cannot label"
# As after a restore and a power cut, neither a status nor a log tells that the pod has run.
lab stop "$L" 1; kill -9 "$(cat "$state/skiff.pid")"
mapfile -t arguments <"$D/1.args"
lab start "$L" 1 "${arguments[@]}" --disable-agent
within 60 k patch pod twin --subresource status --type merge -p '{"status":{"phase":"Pending","containerStatuses":null}}' || broken
lab stop "$L" 1; find "$D/1" -path '*default_twin_*' -name '*.log' -delete
lab start "$L" 1 "${arguments[@]}"
within 90 'k logs twin | grep started' || broken "the hidden container is not replaced"
second=$(container twin)

umount "$saved"; kill -9 "$(cat "$state/skiff.pid")"
within 60 grep -q 'failed to reserve container name' "$D/1/agent/containerd/containerd.log" || broken "no name is duplicate"
within 60 k exec other -- true || wrong "containerd does not start again"

expected=$(printf '%s\n' "$second" "$other" | sort | xargs)
is "only the older container is stopped" yes "$(works "[ \"\$(live)\" = '$expected' ]")"
is "the log" started "$(k logs twin)"
is "the repair is logged once" 1 "$(grep -c 'renamed a container' "$D/1.log")"
k delete pod twin --wait=false >/dev/null
is "the older container goes with its pod" yes "$(works test ! -e "$saved")"
tally
