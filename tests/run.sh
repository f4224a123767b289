#!/usr/bin/env bash
# tests/run.sh - runs all tests. Installs what they need, so run it as root on Debian.
#
#   tests/run.sh                   what CI runs, with an unoptimized binary
#   tests/run.sh quick             the fast tests, which need neither root nor containerd: about a minute once compiled
#   tests/run.sh lint              rustfmt, clippy, and the linters of other languages
#   tests/run.sh shim              skiff's shim: its unit tests, and a scenario with containers
#   tests/run.sh coverage          lists the functions that neither the default tests nor the checks run; takes two hours
#   tests/run.sh release           the end-to-end and client tests with the static, optimized binary
#   tests/run.sh long              what the default leaves out: checks, 180 rounds of the soak, churn, vm, tutorials; takes hours
#   tests/run.sh vm [STEP]...      the installation on emulated Debian machines: these steps and what they need, or all, in 90 minutes
#   tests/run.sh tutorials         the commands of docs/tutorials on emulated machines; with names of pages, only those
#   tests/run.sh checks [GROUP]... the acceptance checks in tests/cluster/checks
#   tests/run.sh soak [OPTION]...  a cluster through rounds of random faults: see docs/soak.md
#   tests/run.sh churn [OPTION]... thousands of short-lived objects, after which nothing may have grown
#
# SKIFF_BINARY names a binary to test instead of building one; quick, lint and coverage ignore it. SKIFF_RUNTIME_SHIM names a
# build of skiff's shim for all nodes on this machine.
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
# What failed is repeated at the end, since a long log is often cut.
failures=$reports/failures

# Runs a command and adds up the numbers in 'N passed', 'N failed', 'N skipped' and 'N filtered out' of its output.
count() {
  local log status
  log=$(mktemp)
  say "$*"
  "$@" 2>&1 | tee "$log"
  status=${PIPESTATUS[0]}
  [ "$status" = 0 ] || { echo "FAILED: $*"; causes "$log"; } >>"$failures"
  # nextest repeats the output of failed tests, with their own counts.
  if grep -q 'Summary.* run: ' "$log"; then sed -i '/Summary.* run: /!d' "$log"; fi
  local p f s
  p=$(number_of passed "$log") f=$(number_of failed "$log") s=$(number_of '(skipped|filtered out)' "$log")
  [ "$status" = 0 ] || [ "$f" -gt 0 ] || f=1
  passed=$((passed + p)) failed=$((failed + f)) skipped=$((skipped + s))
  rm -f "$log"
}
# The failed tests in a log, and the first lines of their panics.
causes() {
  grep -E '^ *FAIL' "$1" | sort -u | head -n 20
  grep -a -A 6 ' panicked at ' "$1" | cut -c 1-400 | head -n 40
}
number_of() { sed 's/\x1b\[[0-9;]*m//g' "$2" | grep -oE "[0-9]+ $1" | awk '{n += $1} END {print n + 0}'; }
# What did not run, to be repeated at the end.
notices=()
notice() { say "SKIPPED: $*"; notices+=("$*"); }
skip() { notice "$@"; skipped=$((skipped + 1)); }
finish() {
  echo
  [ ! -e "$failures" ] || cat "$failures"
  [ ${#notices[@]} = 0 ] || printf 'SKIPPED: %s\n' "${notices[@]}"
  echo "$passed passed, $failed failed, $skipped skipped"
  exit $((failed > 0))
}
# Runs a command without which the tests cannot run.
must() { "$@" || { echo "cannot run the tests: $* has failed" >&2; failed=$((failed + 1)); finish; }; }
# Runs a command that counts as one test.
one() { say "$*"; if "$@"; then passed=$((passed + 1)); else failed=$((failed + 1)); echo "FAILED: $*" >>"$failures"; fi; }

# Runs a function in the background, at the priority $1. `collect` waits for it, prints its output and adds its counts.
declare -A background=()
in_background() {
  local name=$2
  say "$name: started in the background"
  (
    renice -n "$1" -p $BASHPID >/dev/null
    passed=0 failed=0 skipped=0 notices=()
    "$name"
    printf '%s\n' "$passed $failed $skipped" "${notices[@]}" >"$reports/$name.counts"
  ) >"$reports/$name.log" 2>&1 &
  background[$name]=$!
}
collect() {
  local name=$1 lines=("0 1 0") p f s
  wait "${background[$name]}"
  say "$name: its output"
  cat "$reports/$name.log"
  # Without counts it has exited early, which is a failure.
  [ ! -f "$reports/$name.counts" ] || mapfile -t lines <"$reports/$name.counts"
  read -r p f s <<<"${lines[0]}"
  passed=$((passed + p)) failed=$((failed + f)) skipped=$((skipped + s))
  notices+=("${lines[@]:1}")
}

# Tests to leave out, by a part of their name, because something that they need is missing.
left_out=()
requires() {
  local path=$1
  shift
  [ -e "$path" ] || { notice "$* ($path is missing)"; left_out+=("$@"); }
}
upstream=${SKIFF_UPSTREAM:-target/upstream}
# Whoever names the folder asks for these tests, so none is left out then.
requires_upstream() { [ -n "${SKIFF_UPSTREAM:-}" ] || requires "$upstream/$1" "${@:2}"; }
find_reference_data() {
  requires_upstream k8s-1.36 reference_documents_are_served the_builtin_table_matches \
    reference_objects_round_trip
  requires_upstream fidelity/cases create_responses_match_upstream column_definitions_match_upstream
  requires_upstream differential responses_to_changed_objects
  requires /dev/fuse survive_power_cuts
}

run_tests() {
  local name
  if command -v cargo-nextest >/dev/null; then
    local filter='all()'
    for name in "${left_out[@]}"; do filter="$filter - test($name)"; done
    # Many tests wait for servers and timeouts.
    cargo nextest run --workspace --no-fail-fast --test-threads $((3 * $(nproc))) "$@" -E "$filter"
  else
    local skips=()
    for name in "${left_out[@]}"; do skips+=(--skip "$name"); done
    cargo test --workspace --no-fail-fast "$@" -- "${skips[@]}"
  fi
}

# The shim is outside the workspace.
shim_target=$(realpath -m "${CARGO_TARGET_DIR:-target}/shim")
shim_cargo() { CARGO_TARGET_DIR=$shim_target cargo "$1" --manifest-path src/node/shim/Cargo.toml "${@:2}"; }
build_shim() { count shim_cargo build --quiet --locked --all-targets; }
shim() {
  count shim_cargo test --quiet --locked
  must install_current_kubectl
  local program=${SKIFF_RUNTIME_SHIM:-$shim_target/debug/containerd-shim-runc-v2}
  count env SKIFF_BIN="$SKIFF_BINARY" SKIFF_RUNTIME_SHIM="$program" tests/cluster/checks/run node/shim-serves-containers.sh \
    node/build-from-source-brings-the-shim.sh
}

# The checks of volume backups and moves that cover most.
volume_backups() {
  must install_current_kubectl
  count env SKIFF_BIN="$SKIFF_BINARY" tests/cluster/checks/run -j 1 backups/bucket-and-token-restore-a-site.sh \
    backups/volumes-move-between-agents-behind-nat.sh copies/move-and-clone-keep-extended-attributes.sh
}

# How install.sh prepares a build from source.
build_set_up() {
  command -v rustup >/dev/null || { skip "install/build-sets-up-rust.sh needs rustup"; return; }
  count env SKIFF_BIN="$SKIFF_BINARY" tests/cluster/checks/run install/build-sets-up-rust.sh
}

# The two checks of automatic certificates that cover most.
certificates() {
  must install_current_kubectl
  count env SKIFF_BIN="$SKIFF_BINARY" tests/cluster/checks/run -j 1 acme/agent-answers-http-01.sh acme/wildcard-by-rfc-2136.sh
}

lint() {
  count cargo fmt --all --check
  count cargo clippy --workspace --quiet --lib --bins --benches --tests --test '*' --features sim,skiff-fuzz/targets -- -D warnings
  count shim_cargo fmt --check
  # --locked also fails if its lock file is out of date.
  count shim_cargo clippy --quiet --locked --all-targets -- -D warnings
  one tools/lint/run.sh
}

# Sets SKIFF_BINARY, unless it is set, to the output of the given command.
use_binary() {
  say "building the binary"
  [ -n "${SKIFF_BINARY:-}" ] || SKIFF_BINARY=$("$@") || { failed=$((failed + 1)); finish; }
  SKIFF_BINARY=$(realpath "$SKIFF_BINARY")
  export SKIFF_BINARY
}
unoptimized() { cargo binary --quiet --locked && echo "${CARGO_TARGET_DIR:-target}/debug/skiff"; }

# The program as users see it: with containers, stock clients and a browser.
end_to_end() {
  # The two halves share nothing, and the first mostly waits.
  in_background 0 containers
  clients
  collect containers
}

# They are started without cargo, which would wait until another build releases the build directory.
build_container_tests() {
  container_tests=$(cargo test --quiet --locked --workspace --test e2e --no-run --message-format json-render-diagnostics |
    jq -r 'select(.target.name == "e2e").executable') || { failed=$((failed + 1)); finish; }
}
build_other_tests() { count cargo test --quiet --locked --workspace --no-run; }
containers() { count "$container_tests"; }

# Chromium aborts its requests when an interface of the machine changes, and the container tests add and remove some.
in_own_network() { unshare --net sh -c 'ip link set lo up && exec "$@"' sh "$@"; }

clients() {
  one env TRAIN_PERCENT=10 sh benches/train.sh "$SKIFF_BINARY"
  count target/client/bin/python3 tests/api/clients/python.py

  local manifests=$upstream/manifests.tar.xz
  if [ -e "$manifests" ] || [ -n "${SKIFF_UPSTREAM:-}" ]; then
    count target/client/bin/python3 tests/api/clients/manifests.py "$manifests"
  else
    skip "tests/api/clients/manifests.py needs $manifests"
  fi

  count in_own_network node tests/api/clients/dashboard.mjs target/browser
}

# What only running the tests needs, not building them.
test_tools() {
  must install_packages "${test_packages[@]}" "${acme_packages[@]}" "${lint_packages[@]}"
  must install_moto
  must install_clients
  # The tests of release.sh read the licences of all crates, without a network.
  must cargo fetch --quiet --locked
  must shim_cargo fetch --quiet --locked
}

checks() {
  must install_current_kubectl
  must install_moto
  if [ $# = 0 ] || [[ $* = *pressure* || $* =~ ^-j\ [0-9]+$ ]]; then must install_packages crun; fi
  if [ $# = 0 ] || [[ $* = *node* || $* = *pressure* || $* =~ ^-j\ [0-9]+$ ]]; then must has_rust; build_shim; fi
  if [ $# = 0 ] || [[ $* = *dashboard* || $* =~ ^-j\ [0-9]+$ ]]; then must install_packages chromium; fi
  if [ $# = 0 ] || [[ $* = *acme* || $* =~ ^-j\ [0-9]+$ ]]; then must install_packages "${acme_packages[@]}"; fi
  if [ $# = 0 ] || [[ $* = *copies* || $* =~ ^-j\ [0-9]+$ ]]; then
    must install_packages "${copies_packages[@]}"
    must install_helm
  fi
  count env SKIFF_BIN="$SKIFF_BINARY" tests/cluster/checks/run "$@"
}

is_step() { grep -qF "step(\"$1\"," tests/machine/scenarios.rs || { echo "tests/machine/scenarios.rs has no step '$1'" >&2; false; }; }
machines() {
  # Steps that make releases read the licences of all crates.
  must cargo fetch --quiet --locked
  if [ $# = 0 ] || [[ $* = *children_rollback* ]]; then must build_old_release; fi
  if [ $# = 0 ] || [[ $* = *embedded* ]]; then
    must fetch_runtime
    must shim_cargo fetch --quiet --locked
  fi
  count cargo test --quiet --locked --test vm -- "$@"
}

tutorials() {
  local page
  must install_current_kubectl
  [ $# != 0 ] || set -- docs/tutorials/*.md
  for page in "$@"; do one tests/machine/tutorials/run.sh "docs/tutorials/$(basename "$page" .md).md"; done
}

short_soak() {
  one tests/cluster/soak/test_rules.py
  if [ -e /dev/loop-control ]; then
    one env -u SKIFF_OLD_BINARY tests/cluster/soak/soak.py --seed 19 --rounds 2
  else
    skip "tests/cluster/soak needs loop devices"
  fi
}

# Nodes evict their pods and refuse copies below 5 %, so on such a disk most tests would wait for their timeouts.
has_disk_space() {
  local size free
  read -r size free < <(df --output=size,avail "${TMPDIR:-/tmp}" | tail -n 1)
  [ $((free * 100)) -gt $((size * 5)) ] || { echo "less than 5 % of the disk of ${TMPDIR:-/tmp} is free: make room" >&2; false; }
}

# $1 is a function that runs beside the unit tests.
default_suite() {
  must install_packages "${build_packages[@]}"
  find_reference_data
  in_background 0 test_tools
  say "building the program"
  build_container_tests
  use_binary echo "${CARGO_TARGET_DIR:-target}/debug/skiff"
  collect test_tools
  [ $failed = 0 ] || finish
  must has_disk_space

  # Tests mostly wait, so the compiler gets the time that they leave idle.
  in_background 19 build_other_tests
  in_background 19 build_shim
  end_to_end
  one tests/compat/check.py "$SKIFF_BINARY"
  one env --chdir tests/upstream python3 -B -m unittest comparison.test_frame comparison.test_judge
  collect build_other_tests
  must has_disk_space
  in_background 19 "$1"
  count run_tests
  collect "$1"
  collect build_shim
  shim
  build_set_up
  volume_backups
  certificates
  # Last, since a machine that stalls for seconds is a fault that the test does not know of.
  short_soak
}

coverage() {
  # shellcheck source=tests/coverage/profiles.sh
  . tests/coverage/profiles.sh
  must install_packages "${build_packages[@]}" "llvm-$llvm_version:llvm-cov-$llvm_version" binutils:readelf
  must instrument_builds
  shim_target=$CARGO_TARGET_DIR/shim
  say "the counts are in $profiles until the report has been printed"

  unset SKIFF_BINARY
  use_binary unoptimized
  build_shim
  export SKIFF_RUNTIME_SHIM=$shim_target/debug/containerd-shim-runc-v2
  must share_profile "$SKIFF_BINARY"

  default_suite true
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

case ${1:-all} in all | coverage | shim | release | vm | long | tutorials | checks | soak | churn) must is_root ;; esac
# These need no compiler if they are given a binary.
[[ ${SKIFF_BINARY:-} && ${1:-} =~ ^(checks|soak|churn|tutorials)$ ]] || must has_rust

case ${1:-all} in
all)
  default_suite lint ;;
coverage)
  coverage ;;
quick)
  must install_packages "${build_packages[@]}" "${quick_packages[@]}"
  find_reference_data
  count cargo fmt --all --check
  # Simulations, bulk data, and tests that wait for real timeouts.
  left_out+=(responses_to_changed_objects {seeds,disk,etcd,refusals}_tests:: disk::tests:: tests::{chaos,cluster,etcd} s3::tests::
    sealed::tests:: certificate_manager::tests:: join::tests:: a_stuck_writer deep_directory_trees the_etcd_backend)
  # These need root.
  left_out+=(mounted_tests::)
  count run_tests --lib --test tidy --test roundtrip --test schemagen ;;
lint)
  must install_packages "${build_packages[@]}" "${lint_packages[@]}"
  lint ;;
shim)
  must install_packages "${build_packages[@]}" "${test_packages[@]}"
  use_binary unoptimized
  build_shim
  shim ;;
release)
  must install_packages "${build_packages[@]}" "${test_packages[@]}"
  must install_clients
  use_binary ./install.sh build
  build_container_tests
  end_to_end ;;
vm)
  # Before a build of many minutes.
  for step in "${@:2}"; do must is_step "$step"; done
  must install_packages "${build_packages[@]}" "${test_packages[@]}"
  use_binary ./install.sh build
  machines "${@:2}" ;;
long)
  must install_packages "${build_packages[@]}" "${test_packages[@]}"
  use_binary ./install.sh build
  SKIFF_DYNAMIC_BIN=$(unoptimized) checks
  # Three consecutive seeds cover all layouts.
  first_seed=$RANDOM
  for offset in 0 1 2; do one tests/cluster/soak/soak.py --seed $((first_seed + offset)) --rounds 50; done
  one env -u SKIFF_OLD_BINARY tests/cluster/soak/soak.py --seed $first_seed --rounds 30 --backups
  one tests/cluster/soak/churn.py --cycles 2000
  machines
  tutorials ;;
tutorials)
  must install_packages "${build_packages[@]}" "${test_packages[@]}"
  use_binary ./install.sh build
  tutorials "${@:2}" ;;
checks)
  must install_packages "${build_packages[@]}" "${test_packages[@]}"
  use_binary unoptimized
  checks "${@:2}" ;;
soak | churn)
  must install_packages "${build_packages[@]}" "${test_packages[@]}"
  use_binary unoptimized
  one "tests/cluster/soak/$1.py" "${@:2}" ;;
*)
  echo "unknown argument '$1'; see the top of $0" >&2
  exit 2 ;;
esac
finish
