#!/usr/bin/env bash
# beside.sh FILE - runs the containers' suite beside an installed cluster, on an emulated Debian 13 with cgroup v2 and systemd.
#
# FILE is the binary that ./build.sh makes. E2E_ONLY selects steps, and the variables of tools/vm.sh apply.
# shellcheck source=tests/machine/systems/machine.bash
. "$(dirname "$0")/machine.bash"
[ -x "${1:-}" ] || usage
binary=$(realpath "$1")

cd "$SOURCES"
suite=$(cargo test --quiet --locked --workspace --test e2e --no-run --message-format json-render-diagnostics |
  jq -r 'select(.target.name == "e2e").executable')
# The suite has the path of the checkout compiled in.
in_checkout() { on 1 "cd ${SOURCES@Q}; $1"; }

install_cluster() {
  # The suite has its data directories in /tmp, and users have them on a disk.
  on 1 "systemctl mask --now tmp.mount; mkdir -p ${SOURCES@Q}"
  tar -c install.sh tools/lab tests/machine | vm 1 sh "tar -x -C ${SOURCES@Q}"
  provide 1 "$binary"
  in_checkout 'tests/machine/beside.sh configure; SKIFF_INSTALL_BINARY=/root/skiff ./install.sh; tests/machine/beside.sh deploy'
  on 1 'systemctl is-active skiff; test -d /sys/fs/cgroup/kubepods.slice'

  vm 1 put "$suite" /root/e2e
  # An emulated processor needs seconds to start the stock kubectl, so the suite gets skiff's.
  on 1 'cp /root/skiff /usr/bin/kubectl'
}

# Each request takes the emulated processor from the suite, so they are rarer.
run_suite() { in_checkout "LAB_POLL_SECS=3 tests/machine/beside.sh $1 env CHECK_SLOWDOWN=8 SKIFF_BINARY=/root/skiff E2E_ONLY=${E2E_ONLY:-} tools/lab/isolate /root/e2e"; }

SKIFF_VM_MEMORY=${SKIFF_VM_MEMORY:-4096} start 1 checks
step install_cluster
step run_suite run
step run_suite interrupt
