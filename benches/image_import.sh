#!/usr/bin/env bash
# image_import.sh BINARY [MIB] [NODES] - how long `skiff image import` takes for an image of 500 MiB on 3 nodes, beside `ctr images import` on one.
#
# All nodes share this machine's cores and disk. The processor times show what each node would have to do on a machine of its own.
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
size=${2:-500}; nodes=${3:-3}

# Prints the processor time of each node's skiff and containerd, in hundredths of a second.
ticks() {
  local i p
  for i in $(seq "$nodes"); do
    for p in $(pid "$i") $(ip netns pids "lab-$L-$i" | while read -r own; do grep -qsx containerd "/proc/$own/comm" && echo "$own"; done); do
      awk '{ print $14 + $15 }' "/proc/$p/stat"
    done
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
from_pipe() { image import - < <(cat "$1"); }
# It syncs, since skiff reports success only for layers that are on the disk.
with_ctr() { ctr 1 images import "$1" && sync -f "$D"; }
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

measure "ctr images import on one node" with_ctr "$D/other.tar"
before=$(peaks)
measure "skiff image import on $nodes nodes" from_pipe "$D/first.tar"
after=$(peaks)
measure "the same import again" from_pipe "$D/first.tar"
measure "from a changed last layer to running pods" rolled_out
right "peak memory of skiff on each node: $before MiB before the import, $after MiB after it"
