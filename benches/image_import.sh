#!/usr/bin/env bash
# image_import.sh BINARY [MIB] [NODES] [MACHINE-MB] - how long `skiff image import` takes for an image of 500 MiB on 3 nodes, beside `ctr images import` on one.
#
# All nodes share this machine's cores and disk. The processor times show what each node would have to do on a machine of its own.
# With MACHINE-MB, each node and the client get an equal part of the cores, as if they were machines, and each node gets that much
# memory. This needs cgroup v1.
# The last figure is the time from the command until pods of a build with another last layer of 1 MiB run on all nodes.
bench=$(dirname "$(realpath "$0")")
if [ -z "${CHECKS:-}" ]; then
  [ -x "${1:-}" ] || { sed -n '2,/^bench/s/^# \{0,1\}//p' "$0"; exit 2; }
  SKIFF_BIN=$(realpath "$1") CHECKS=$bench/../tests/cluster/checks PATH=$bench/../tools/lab:$PATH CHECK_SLOWDOWN=10 exec "$0" "$@"
fi
# shellcheck source=/dev/null
. "$CHECKS/lib.sh"
# shellcheck source=/dev/null
. "$CHECKS/site/images.bash"
size=${2:-500}; nodes=${3:-3}; machine_mb=${4:-}
# What a kernel and an init system take of a small machine.
SYSTEM_MB=64

# Prints the PIDs of a node's skiff and containerd.
daemons() {
  local p
  pid "$1"
  for p in $(ip netns pids "lab-$L-$1"); do if grep -qsx containerd "/proc/$p/comm"; then echo "$p"; fi; done
}
# enter HOST PID: gives the process that host's part of the machine.
enter() { [ -z "$machine_mb" ] || echo "$2" | tee /sys/fs/cgroup/{cpu,memory}/"host$1"/cgroup.procs >/dev/null || broken; }
divide_machine() {
  local i p used_kb
  for i in $(seq 0 "$nodes"); do
    mkdir /sys/fs/cgroup/{cpu,memory}/"host$i" || broken "no cgroup v1"
    echo 20000 >"/sys/fs/cgroup/cpu/host$i/cpu.cfs_period_us"
    echo $((20000 * $(nproc) / (nodes + 1))) >"/sys/fs/cgroup/cpu/host$i/cpu.cfs_quota_us"
    [ "$i" != 0 ] || continue

    # The pages that a process has already are not charged to its new cgroup.
    used_kb=0
    for p in $(daemons "$i"); do enter "$i" "$p"; used_kb=$((used_kb + $(awk '$1 == "VmRSS:" { print $2 }' "/proc/$p/status"))); done
    echo $(((machine_mb - SYSTEM_MB) * 1024 - used_kb))K >"/sys/fs/cgroup/memory/host$i/memory.limit_in_bytes" || broken
  done
}

# Prints the processor time of each node's skiff and containerd, in hundredths of a second.
ticks() {
  local i p
  for i in $(seq "$nodes"); do
    for p in $(daemons "$i"); do awk '{ print $14 + $15 }' "/proc/$p/stat"; done
  done
}
measure() {   # measure LABEL COMMAND...
  local TIMEFORMAT='%R %U %S'
  ticks >"$D/before"
  { time "${@:2}" >"$D/output" 2>&1; } 2>"$D/time" || broken "$(tail -n 1 "$D/output")"
  awk -v label="$1" '{ printf "%s: %.2f s; processor time of the client %.1f s, of skiff+containerd on each node", label, $1, $2 + $3 }' "$D/time"
  ticks | paste "$D/before" - | awk '{ printf "%s%.1f", NR % 2 ? " " : "+", ($2 - $1) / 100 } END { print " s" }'
}
peaks() { local i; for i in $(seq "$nodes"); do awk '$1 == "VmHWM:" { print int($2 / 1024) }' "/proc/$(pid "$i")/status"; done | xargs; }
from_pipe() (enter 0 $BASHPID; image import - < <(cat "$1"))
# It syncs, since skiff reports success only for layers that are on the disk.
with_ctr() (enter 1 $BASHPID; ctr 1 images import "$1" && sync -f "$D")
rolled_out() {
  local i
  from_pipe "$D/changed.tar" || return
  for i in $(seq "$nodes"); do
    printf -- '---\n%s\n' "{apiVersion: v1, kind: Pod, metadata: {name: p$i},
      spec: {nodeName: n$i, containers: [{name: c, image: 'app:dev', command: [sleep, 1d]}]}}"
  done | apply
  running pods --all
}

up "$nodes"; laptop
build app:dev one --filler-mib "$size" >"$D/first.tar"; build app:dev two --filler-mib "$size" >"$D/changed.tar"
build other:dev other --filler-mib $((size + 1)) >"$D/other.tar"
import warm:up small; sync
[ -z "$machine_mb" ] || divide_machine

measure "ctr images import on one node" with_ctr "$D/other.tar"
before=$(peaks)
measure "skiff image import on $nodes nodes" from_pipe "$D/first.tar"
after=$(peaks)
measure "the same import again" from_pipe "$D/first.tar"
measure "from a changed last layer to running pods" rolled_out
right "peak memory of skiff on each node: $before MiB before the import, $after MiB after it"
