#!/usr/bin/env bash
# checks.sh FILE [-j N] [GROUP | GROUP/NAME.sh]... - runs acceptance checks on an emulated Debian 13 with cgroup v2 and systemd.
#
# FILE is an optimized, static binary. By default these groups run: system, node, pressure, disks, volumes, backups and copies.
# The group `system` is the folder `checks` beside this script: it needs systemd, or a kernel that the tests' host may not have.
# Variables: SKIFF_RUNTIME_SHIM (a static build of skiff's shim; ./build.sh shim), and those of tools/vm.sh.
# shellcheck source=tests/machine/systems/machine.bash
. "$(dirname "$0")/machine.bash"
[ -x "${1:-}" ] || usage
binary=$(realpath "$1") jobs=2
shift
if [ "${1:-}" = -j ]; then jobs=$2; shift 2; fi
[ $# != 0 ] || set -- system node pressure disks volumes backups copies

cd "$SOURCES"
# shellcheck source=tests/prerequisites.sh
. tests/prerequisites.sh
install_from_conda helm kubernetes-helm
shim=${SKIFF_RUNTIME_SHIM:-$(./build.sh shim)}

SKIFF_VM_MEMORY=${SKIFF_VM_MEMORY:-4096} start 1 checks
# The checks have their data directories in /tmp, and users have them on a disk.
on 1 'systemctl mask --now tmp.mount'
tar -c tests/cluster/checks tests/api/s3_server.py tests/compat .ci/executable.py tools/{lab,build} | vm 1 sh 'tar -x'
vm 1 put tests/machine/systems/checks /root/tests/cluster/checks/system
vm 1 put "$binary" /usr/local/bin/skiff
vm 1 put "$(command -v helm)" /usr/local/bin/
on 1 'mkdir -p target/shim/debug'
vm 1 put "$shim" /root/target/shim/debug/containerd-shim-runc-v2

# An emulated processor needs seconds to start the stock kubectl, so the checks get skiff's. Each look takes the processor from
# what a check waits for, so they are rarer.
on 1 'ln -s skiff /usr/local/bin/kubectl'
on 1 "SKIFF_BIN=/usr/local/bin/skiff CHECK_OWNS_MACHINE=1 CHECK_SLOWDOWN=8 LAB_POLL_SECS=6 tests/cluster/checks/run -j $jobs $*"
