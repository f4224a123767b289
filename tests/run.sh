#!/usr/bin/env bash
# tests/run.sh - runs the tests, apart from the machine and from an installed skiff. Installs what they need, so run it as root on Debian.
#
#   tests/run.sh                   unit tests, API tests, the data and flags of earlier releases, and clusters with containers
#   tests/run.sh full              that, and then `extra`
#   tests/run.sh extra             lint, long simulations, more clusters, releases, the dashboard, training, a check of each group,
#                                  an upgrade from the previous release, which it builds, DRBD on an emulated machine, and a short soak
#   tests/run.sh quick             the fast tests, which need neither root nor containerd: about a minute once compiled
#   tests/run.sh lint              rustfmt, clippy, and the linters of other languages
#   tests/run.sh shim              skiff's shim: its unit tests, and a scenario with containers
#   tests/run.sh coverage          lists the functions that neither `full` nor the checks run; takes two hours
#   tests/run.sh release           the end-to-end and client tests with the static, optimized binary
#   tests/run.sh long              what `full` leaves out: all checks, 180 rounds of the soak, churn, vm, tutorials; takes hours
#   tests/run.sh vm [STEP]...      the installation on emulated Debian machines: these steps and what they need, or all, in 90 minutes
#   tests/run.sh tutorials         the commands of docs/tutorials on emulated machines; with names of pages, only those
#   tests/run.sh checks [GROUP]... the acceptance checks in tests/cluster/checks
#   tests/run.sh soak [OPTION]...  a cluster through rounds of random faults: see docs/development/soak.md
#   tests/run.sh churn [OPTION]... thousands of short-lived objects, after which nothing may have grown
#
# SKIFF_BINARY names a binary to test instead of building one; quick, lint and coverage ignore it. SKIFF_RUNTIME_SHIM names a
# build of skiff's shim for all nodes on this machine. SKIFF_OLD_BINARY names a binary of the previous release, and
# SKIFF_REFUSED_BINARY one of the release before that; without them, they are built from the repository's history.
#
# TEST_MINUTES limits the time of `full`. The default tests and lint always run; what else does not fit counts as skipped.
#
# The last line is the number of passed, failed and skipped tests. Tests that need reference data are skipped without it,
# and listed before that line: SKIFF_UPSTREAM names its folder, and they then fail without it (see CONTRIBUTING.md).
set -uo pipefail
cd "$(dirname "$0")/.."
# First of all, since the old bash of macOS does not understand what follows.
[ "$(uname -s)" = Linux ] || { echo "cannot run the tests: skiff builds and runs only on Linux, and this is $(uname -s)" >&2; exit 1; }

say() { printf '\n== [%d:%02d] %s\n' $((SECONDS / 60)) $((SECONDS % 60)) "$*"; }

# shellcheck source=tests/prerequisites.sh
. tests/prerequisites.sh
checkout=$PWD
# shellcheck source=tools/build/rust.sh
. tools/build/rust.sh

# A first build has nothing to reuse, and is faster without preparing for the next. Changing this would compile everything again.
compgen -G "${CARGO_TARGET_DIR:-target}/debug/incremental/*" >/dev/null || export CARGO_INCREMENTAL=${CARGO_INCREMENTAL:-0}

passed=0 failed=0 skipped=0
reports=$(mktemp -d)
trap 'rm -rf "$reports"; give_back_target' EXIT
# With a trap, bash waits until the running command has cleaned up.
trap 'trap - INT; kill -INT $$' INT
# What failed or was skipped is repeated at the end, since a long log is often cut.
touch "$reports"/{jobs,notices,stages,times}

# stage NAME COMMAND...: notes the time of the command, and below it the parts that it has reported.
stage() {
  local began=$SECONDS
  say "$1"
  "${@:2}"
  { printf '%4d:%02d  %s\n' $(((SECONDS - began) / 60)) $(((SECONDS - began) % 60)) "$1"; cat "$reports/stages"; } >>"$reports/times"
  : >"$reports/stages"
}
finish() {
  if [ -s "$reports/jobs" ]; then
    say "the slowest tests, in seconds"
    sort -rn "$reports/jobs" | sed -n 1,15p
  fi
  say "the time of each stage; indented ones ran beside each other"
  cat "$reports/times"
  echo
  cat "$reports/notices"
  echo "$passed passed, $failed failed, $skipped skipped"
  exit $((failed > 0))
}
fail() { failed=$((failed + 1)); echo "FAILED: $*" >>"$reports/notices"; }
skip() { skipped=$((skipped + 1)); echo "SKIPPED: $*" >>"$reports/notices"; }
seconds_left() { echo $((${TEST_MINUTES:-100000} * 60 - SECONDS)); }
# has_time_for WHAT MINUTES: the minutes are those of the slowest runner.
has_time_for() { (($(seconds_left) >= $2 * 60)) || { skip "$1: TEST_MINUTES leaves no time"; false; }; }
# Runs a command without which the tests cannot run.
must() { "$@" || { fail "cannot run the tests without: $*"; finish; }; }
# Runs a command that counts as one test.
one() { if "$@"; then passed=$((passed + 1)); else fail "$@"; fi; }
# Runs a command that prints a line 'N passed, N failed, N skipped' at its end.
count() {
  local status output p f s
  exec {output}> >(tee --ignore-interrupts "$reports/log")
  "$@" >&$output 2>&1 {output}>&-
  status=$?
  exec {output}>&-
  wait $!

  read -r p _ f _ s _ < <(grep -aE '^[0-9]+ passed, [0-9]+ failed, [0-9]+ skipped$' "$reports/log" | tail -n 1)
  passed=$((passed + p)) failed=$((failed + f)) skipped=$((skipped + s))
  ((status == 0 || f > 0)) || fail "$@"
}

# A command with this prefix also ends if this script is killed.
tied=(setpriv --pdeathsig TERM)
isolated() { "${tied[@]}" tools/lab/isolate "$@"; }
runner=(python3 -B tests/runner/main.py)
suite() {
  must has_disk_space
  count isolated "${runner[@]}" "$1" "$reports" "${@:2}"
}

# The shim is outside the workspace.
shim_cargo() { CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-target}/shim cargo "$1" --manifest-path src/node/shim/Cargo.toml "${@:2}"; }
build_shim() { must shim_cargo build --quiet --locked --all-targets; }
# Isolated commands have no network, and the tests of release.sh read the licences of all crates.
fetch_crates() { cargo fetch --quiet --locked && shim_cargo fetch --quiet --locked; }

lint() {
  must install_packages "${build_packages[@]}" "${lint_packages[@]}"
  must has_node
  one cargo fmt --all --check
  one cargo clippy --workspace --quiet --lib --bins --benches --tests --test '*' --features sim,skiff-fuzz/targets -- -D warnings
  one shim_cargo fmt --check
  # --locked also fails if its lock file is out of date.
  one shim_cargo clippy --quiet --locked --all-targets -- -D warnings
  one tools/lint/run.sh
}

# Sets SKIFF_BINARY, unless it is set, to the output of the given command.
use_binary() {
  [ -n "${SKIFF_BINARY:-}" ] || SKIFF_BINARY=$("$@") || { fail "the build"; finish; }
  SKIFF_BINARY=$(realpath "$SKIFF_BINARY")
  export SKIFF_BINARY
}
unoptimized() { cargo binary --locked && echo "${CARGO_TARGET_DIR:-target}/debug/skiff"; }

test_tools() { install_packages "${test_packages[@]}" && install_moto && install_python_client && fetch_crates; }
# The downloads run beside the compiler. Ctrl-C ends a pipeline, but no background job.
tools_and_program() { test_tools >&2 | "${tied[@]}" cargo test --locked --workspace --test e2e --test node --test api --no-run; }
build() {
  must install_packages "${build_packages[@]}"
  must tools_and_program
  use_binary echo "${CARGO_TARGET_DIR:-target}/debug/skiff"
}

extra_tests() {
  has_time_for "the extra tests" 5 || return 0
  must install_browser
  must install_current_kubectl
  suite extra "$(seconds_left)"
}

checks() {
  local targets=("$@") chosen
  [ "${targets[0]:-}" != -j ] || targets=("${targets[@]:2}")
  chosen=${targets[*]:-pressure dashboard acme copies health homelab site}

  must install_current_kubectl
  must install_moto
  if [[ $chosen = *pressure* ]]; then must install_packages crun; fi
  if [[ $chosen = *node* || $chosen = *pressure* ]]; then must has_rust; build_shim; fi
  if [[ $chosen = *dashboard* ]]; then must install_packages chromium; fi
  if [[ $chosen = *acme* ]]; then must install_packages "${acme_packages[@]}"; fi
  if [[ $chosen = *health* ]]; then must install_packages prometheus-alertmanager; fi
  if [[ $chosen = *copies* || $chosen = *backups* || $chosen = *faults* ]]; then must install_packages "${copies_packages[@]}"; fi
  if [[ $chosen = *site* ]]; then must install_packages skopeo podman buildah; fi
  if [[ $chosen = *copies* ]]; then must install_from_conda helm kubernetes-helm; fi
  if [[ $chosen = *homelab* || $chosen = *guards* ]]; then must install_from_conda traefik 'traefik=3.6'; fi
  count_checks run_checks "$@"
}

run_checks() { isolated env SKIFF_BIN="$SKIFF_BINARY" tests/cluster/checks/run "$@"; }
# Like `count`, for a command that runs checks.
count_checks() {
  must has_disk_space
  count "$@"
  grep -aE '^(WRONG|BROKEN|skip) ' "$reports/log" >>"$reports/notices"
  sed -nE 's/^[A-Za-z]+ +([^ ]+) \(([0-9]+) s\):.*/\2 \1/p' "$reports/log" >>"$reports/jobs"
}

# The checks mostly wait, and leave time for the compiler. Ctrl-C ends a pipeline, but no background job.
beside_the_old_build() { build_old_release debug >&2 | "$@"; }
can_upgrade() {
  if [ -z "${SKIFF_OLD_BINARY:-}" ] && ! has_commit $previous_release; then
    skip "the upgrade from the previous release needs the commit $previous_release: run 'git fetch --unshallow'"
    return 1
  fi
  has_time_for "the upgrade from the previous release" $((build_minutes + 8))
}
# Runs the checks of chosen.txt. Those that need the previous release come last, when it has been built.
chosen_checks() {
  local files of_one_version of_two_versions
  mapfile -t files < <(sed -n 's|^[a-z].*|tests/cluster/checks/&.sh|p' tests/cluster/checks/chosen.txt)
  mapfile -t of_one_version < <(grep -L SKIFF_OLD_BINARY "${files[@]}")
  mapfile -t of_two_versions < <(grep -l SKIFF_OLD_BINARY "${files[@]}")

  has_time_for "the checks of chosen.txt" 15 || return 0
  must install_packages "${acme_packages[@]}" chromium
  must install_current_kubectl
  if ! can_upgrade; then
    stage "chosen checks" count_checks run_checks "${of_one_version[@]}"
    return
  fi
  stage "chosen checks, beside the build of the previous release" count_checks beside_the_old_build run_checks "${of_one_version[@]}"
  must build_old_release debug
  stage "chosen checks with the previous release" count_checks run_checks "${of_two_versions[@]}"
}

is_step() { grep -qF "step(\"$1\"," tests/machine/scenarios.rs || { echo "tests/machine/scenarios.rs has no step '$1'" >&2; false; }; }
machines() {
  # Steps that make releases read the licences of all crates.
  must cargo fetch --quiet --locked
  if [ $# = 0 ] || [[ $* = *children_rollback* ]]; then must build_old_release release; fi
  if [ $# = 0 ] || [[ $* = *embedded* ]]; then
    must fetch_runtime
    must shim_cargo fetch --quiet --locked
  fi
  local command=(cargo test --quiet --locked --test vm -- "$@")
  # The caller's machines are outside of any isolation.
  if [ -n "${SKIFF_VM_FROM:-}" ]; then count "${command[@]}"; return; fi

  local image
  image=$(tools/vm.sh dir)
  must tools/vm.sh prepare
  # The disks go with the isolation. Some steps download packages for their machines.
  count isolated --network host sh -ec 'export SKIFF_VM_DIR=$(mktemp -d)
    ln -s "$0/base.img" "$0/kernel" "$0/initrd" "$0/key" "$SKIFF_VM_DIR"; exec "$@"' "$(realpath "$image")" "${command[@]}"
}

tutorials() {
  local page
  must install_current_kubectl
  [ $# != 0 ] || set -- docs/tutorials/*.md
  if [[ $* = *replicated-database* ]]; then must install_packages postgresql:pg_ctlcluster; fi
  for page in "$@"; do one tests/machine/tutorials/run.sh "docs/tutorials/$(basename "$page" .md).md"; done
}

# The product itself needs an optimized binary on an emulated machine, so this runs only its commands and its protocol there.
real_drbd() {
  has_time_for "the scenario with DRBD" 15 || return 0
  must env SKIFF_VM_SYSTEM=debian tools/vm.sh prepare
  count "${tied[@]}" tests/machine/systems/drbd.sh 1 442
}

# It runs alone, since a machine that stalls for seconds is a fault that the test does not know of.
short_soak() {
  has_time_for "the soak" 7 || return 0
  if [ -e /dev/loop-control ]; then
    one "${tied[@]}" env -u SKIFF_OLD_BINARY tests/cluster/soak/soak.py --seed 19 --rounds 2
  else
    skip "tests/cluster/soak needs loop devices"
  fi
}

# Nodes evict their pods below 5 %, and refuse backups a little earlier. On such a disk, tests would wait for their timeouts.
has_disk_space() {
  local size free
  read -r size free < <(df --output=size,avail "${TMPDIR:-/tmp}" | tail -n 1)
  [ $((free * 100)) -gt $((size * 7)) ] || { echo "less than 7 % of the disk of ${TMPDIR:-/tmp} is free: make room" >&2; false; }
}

coverage() {
  # shellcheck source=tests/coverage/profiles.sh
  . tests/coverage/profiles.sh
  must install_packages "${build_packages[@]}" "llvm-$llvm_version:llvm-cov-$llvm_version" binutils:readelf
  must instrument_builds
  say "the counts are in $profiles until the report has been printed"

  unset SKIFF_BINARY
  use_binary unoptimized
  build_shim
  export SKIFF_RUNTIME_SHIM=$CARGO_TARGET_DIR/shim/debug/containerd-shim-runc-v2
  must share_profile "$SKIFF_BINARY"

  build
  suite default
  extra_tests
  short_soak
  checks -j $((2 * $(nproc)))
  must tests/coverage/report.py "$profiles" "$CARGO_TARGET_DIR"
  rm -rf "$profiles"
}

has_rust() {
  find_rust || { echo "$rust_problem: install Rust $rust_version, or let './install.sh build' download it" >&2; false; }
}
is_root() {
  [ "$(id -u)" = 0 ] || { echo "these tests start containers, and so need root: use sudo, or run 'tests/run.sh quick'" >&2; false; }
}

case ${1:-all} in all | full | extra | coverage | shim | release | vm | long | tutorials | checks | soak | churn) must is_root ;; esac
# These need no compiler if they are given a binary.
[[ ${SKIFF_BINARY:-} && ${1:-} =~ ^(checks|soak|churn|tutorials)$ ]] || must has_rust

case ${1:-all} in
all | full | extra)
  stage "tools and build" build
  # The previous release builds in less time than this.
  build_minutes=$((SECONDS / 60))
  [ "${1:-}" = extra ] || stage tests suite default
  if [ "${1:-all}" != all ]; then
    stage lint lint
    stage DRBD real_drbd
    stage "extra tests" extra_tests
    stage soak short_soak
    chosen_checks
  fi ;;
coverage)
  stage coverage coverage ;;
quick)
  must install_packages "${build_packages[@]}" "${quick_packages[@]}"
  must cargo fetch --quiet --locked
  # These tests start no server, so they may also run where a user can make no namespaces.
  if isolated true 2>/dev/null; then runner=(isolated "${runner[@]}"); fi
  stage "quick tests" count "${runner[@]}" quick "$reports" ;;
lint)
  stage lint lint ;;
shim)
  stage "tools and build" build
  must install_current_kubectl
  stage tests suite shim ;;
release)
  stage "optimized build" use_binary ./install.sh build
  stage "tools and build" build
  must install_browser
  stage tests suite release ;;
vm)
  # Before a build of many minutes.
  for step in "${@:2}"; do must is_step "$step"; done
  must install_packages "${build_packages[@]}" "${test_packages[@]}"
  use_binary ./install.sh build
  stage machines machines "${@:2}" ;;
long)
  must install_packages "${build_packages[@]}" "${test_packages[@]}"
  use_binary ./install.sh build
  must build_old_release release
  must build_refused_release
  SKIFF_DYNAMIC_BIN=$(unoptimized) checks
  # Three consecutive seeds cover all layouts.
  first_seed=$RANDOM
  for offset in 0 1 2; do one "${tied[@]}" tests/cluster/soak/soak.py --seed $((first_seed + offset)) --rounds 50; done
  one "${tied[@]}" env -u SKIFF_OLD_BINARY tests/cluster/soak/soak.py --seed $first_seed --rounds 30 --backups
  one "${tied[@]}" tests/cluster/soak/churn.py --cycles 2000
  machines
  for trial in short cases; do one tests/machine/replicated/$trial.sh "$SKIFF_BINARY"; done
  tutorials ;;
tutorials)
  must install_packages "${build_packages[@]}" "${test_packages[@]}"
  use_binary ./install.sh build
  stage tutorials tutorials "${@:2}" ;;
checks)
  must install_packages "${build_packages[@]}" "${test_packages[@]}"
  # Whoever brings a binary may have no compiler. Without an earlier release, the checks that need it are skipped.
  if [ -z "${SKIFF_BINARY:-}" ] && [[ $# = 1 || $* =~ releases|balancers|rotation ]]; then must build_old_release debug; fi
  use_binary unoptimized
  stage checks checks "${@:2}" ;;
soak | churn)
  must install_packages "${build_packages[@]}" "${test_packages[@]}"
  use_binary unoptimized
  stage "$1" one "${tied[@]}" "tests/cluster/soak/$1.py" "${@:2}" ;;
*)
  echo "unknown argument '$1'; see the top of $0" >&2
  exit 2 ;;
esac
finish
