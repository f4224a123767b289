#!/usr/bin/env bash
# drbd.sh ROUNDS [SEED]... - runs skiff's commands for DRBD with the real module, on an emulated machine.
#
# In each of the ROUNDS, a mounted volume is taken from a primary whose writer hangs. For each SEED, a run of the
# simulation is repeated operation by operation, and DRBD must reach the state of its imitation after each.
# shellcheck source=tests/machine/systems/machine.bash
. "$(dirname "$0")/machine.bash"
[[ ${1:-} =~ ^[0-9]+$ ]] || usage
export SKIFF_VM_LEAN=1 SKIFF_VM_CPUS=1

program=$(cd "$SOURCES" && cargo test --locked --workspace --test real --no-run --message-format json |
  jq -r 'select(.target.name == "real").executable')
start 1 debian
on 1 'command -v drbdsetup && command -v dmsetup' >/dev/null || vm 1 unpack drbd-utils dmsetup
vm 1 put "$program" /root/real
step on 1 "/root/real $* || { dmesg | tail -n 60; false; }"
