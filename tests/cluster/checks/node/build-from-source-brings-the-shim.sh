#!/usr/bin/env bash
# A binary with an appended shim gives it to a new node with the host's containerd. A node that has run keeps the stock shim until it
# is asked, and no upgrade restarts a container. SKIFF_RUNTIME_SHIM names the shim to append, instead of the unoptimized build.
. "$CHECKS/lib.sh"
sources=$(realpath "$CHECKS/../../..")
shim=${SKIFF_RUNTIME_SHIM:-${CARGO_TARGET_DIR:-$sources/target}/shim/debug/containerd-shim-runc-v2}
[ -f "$shim" ] || broken "$shim does not exist; tests/run.sh shim builds it"
unset SKIFF_RUNTIME_SHIM

# Without the shim or the runtime that follows the executable.
mkdir $D/plain; cp "$SKIFF_BIN" $D/plain/skiff
truncate -s "$(cd "$sources/.ci" && python3 -Bc 'import executable, sys; print(executable.end_of_executable(sys.stdin.buffer.read(64)))' <"$SKIFF_BIN")" $D/plain/skiff
{ cat "$shim"; echo; } >$D/newer-shim
"$sources/tools/build/append-shim.sh" $D/plain/skiff "$shim" $D/first/skiff || broken
"$sources/tools/build/append-shim.sh" $D/plain/skiff $D/newer-shim $D/second/skiff || broken

state() { echo "/run/skiff-$(host_id $1)/containerd"; }
container() { field pod/$1 '.status.containerStatuses[0].containerID'; }
start_pod() { pod $2 '' "nodeName: n$1"; within 120 k wait --for condition=Ready pod/$2 || wrong "$2 does not start: $(warnings | tail -n 1)"; }
shim_of() {   # shim_of HOST POD: which program is the parent of the pod's container
  local id parent; id=$(container $2)
  parent=$(awk '$1 == "PPid:" { print $2 }' "/proc/$(cat "$(state $1)/io.containerd.runtime.v2.task/k8s.io/${id#*//}/init.pid")/status")
  if cmp -s /proc/$parent/exe "$shim"; then echo first; elif cmp -s /proc/$parent/exe $D/newer-shim; then echo second; else echo stock; fi
}
upgrade() { lab stop $L $2; SKIFF_BIN=$D/$1/skiff lab start $L "${@:2}"; }
agent=(agent --server "$API" --token "$TOKEN")

SKIFF_BIN=$D/first/skiff up 1
lab hosts $L 2; SKIFF_BIN=$D/plain/skiff lab start $L 2 "${agent[@]}"
within 120 ready n2 || broken "no agent"
start_pod 1 new; start_pod 2 old
is "a new node" first "$(shim_of 1 new)"
is "a binary without a shim" stock "$(shim_of 2 old)"
before="$(container new) $(container old)" containerds=$(cat "$(state 1)/skiff.pid" "$(state 2)/skiff.pid")

upgrade second 1; upgrade second 2
within 60 k get --raw /readyz || wrong "the upgraded server does not answer"
start_pod 1 upgraded; start_pod 2 kept
is "after an upgrade" "first second" "$(shim_of 1 new) $(shim_of 1 upgraded)"
is "an upgraded node that had the stock shim" stock "$(shim_of 2 kept)"
is "containerd after the upgrades" "$containerds" "$(cat "$(state 1)/skiff.pid" "$(state 2)/skiff.pid")"

upgrade second 2 "${agent[@]}" --runtime-shim skiff
start_pod 2 asked
is "on request" "stock second" "$(shim_of 2 old) $(shim_of 2 asked)"

# This replaces containerd, which has to find the shims of both kinds again.
upgrade plain 1 server --write-kubeconfig $D/kc --token $TOKEN --agent-token $AGENT_TOKEN --runtime-shim stock
within 60 k get --raw /readyz || wrong "the server does not answer"
start_pod 1 back
is "back to the stock shim" "first stock" "$(shim_of 1 new) $(shim_of 1 back)"
for name in new upgraded old asked; do is "an exec in $name" yes "$(works k exec $name -- true)"; done
is "the first containers" "$before" "$(container new) $(container old)"
tally
