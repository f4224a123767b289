#!/usr/bin/env bash
# tests/run.sh - runs all tests. Installs what they need, so run it as root on Debian.
#
#   tests/run.sh                   what CI runs, with an unoptimized binary
#   tests/run.sh quick             the fast tests, which need neither root nor containerd: about a minute once compiled
#   tests/run.sh lint              rustfmt, clippy, and the linters of other languages
#   tests/run.sh release           the end-to-end and client tests with the static, optimized binary
#   tests/run.sh long              what the default leaves out: checks, 150 rounds of the soak, churn, vm; takes hours
#   tests/run.sh vm [STEP]...      the installation on emulated Debian machines; all steps take an hour and a half
#   tests/run.sh checks [GROUP]... the acceptance checks in tests/cluster/checks
#   tests/run.sh soak [OPTION]...  a cluster through rounds of random faults: see docs/soak.md
#   tests/run.sh churn [OPTION]... thousands of short-lived objects, after which nothing may have grown
#
# SKIFF_BINARY names a binary for the last six, instead of building one.
#
# The last line is the number of passed, failed and skipped tests. Tests that need reference data are skipped without it,
# and listed before that line: SKIFF_UPSTREAM names its folder, and they then fail without it (see CONTRIBUTING.md).
set -uo pipefail
cd "$(dirname "$0")/.."

say() { printf '\n== [%d:%02d] %s\n' $((SECONDS / 60)) $((SECONDS % 60)) "$*"; }

packages=(containerd openssl runc nftables protobuf-compiler busybox-static docker-registry iproute2 iputils-ping curl python3 gcc libc6-dev kubernetes-client etcd-server xz-utils zstd make jq e2fsprogs)
programs=(containerd openssl runc nft protoc busybox docker-registry ip ping curl python3 cc cc kubectl etcd xz zstd make jq mkfs.ext4)

install_packages() {
  missing=()
  for i in "${!packages[@]}"; do
    command -v "${programs[$i]}" >/dev/null || missing+=("${packages[$i]}")
  done
  [ ${#missing[@]} -gt 0 ] || return 0
  say "installing ${missing[*]}"
  [ "$(id -u)" = 0 ] || { echo "run this as root, or install: ${missing[*]}" >&2; exit 1; }
  apt-get update -qq
  # The tests start their own services, so packages must not.
  printf '#!/bin/sh\nexit 101\n' >/usr/sbin/policy-rc.d && chmod +x /usr/sbin/policy-rc.d
  DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "${missing[@]}" >/dev/null || exit 1
  rm -f /usr/sbin/policy-rc.d
}

passed=0 failed=0 skipped=0
# Runs a command and adds up the numbers in 'N passed', 'N failed', 'N skipped' and 'N filtered out' of its output.
count() {
  local log status
  log=$(mktemp)
  say "$*"
  "$@" 2>&1 | tee "$log"
  status=${PIPESTATUS[0]}
  # nextest repeats the output of failed tests, with their own counts.
  if grep -q 'Summary.* run: ' "$log"; then sed -i '/Summary.* run: /!d' "$log"; fi
  local p f s
  p=$(number_of passed "$log") f=$(number_of failed "$log") s=$(number_of '(skipped|filtered out)' "$log")
  [ "$status" = 0 ] || [ "$f" -gt 0 ] || f=1
  passed=$((passed + p)) failed=$((failed + f)) skipped=$((skipped + s))
  rm -f "$log"
}
number_of() { sed 's/\x1b\[[0-9;]*m//g' "$2" | grep -oE "[0-9]+ $1" | awk '{n += $1} END {print n + 0}'; }
# What did not run, to be repeated at the end.
notices=()
notice() { say "SKIPPED: $*"; notices+=("$*"); }
skip() { notice "$@"; skipped=$((skipped + 1)); }
finish() {
  echo
  [ ${#notices[@]} = 0 ] || printf 'SKIPPED: %s\n' "${notices[@]}"
  echo "$passed passed, $failed failed, $skipped skipped"
  exit $((failed > 0))
}
# Runs a command that counts as one test.
one() { say "$*"; if "$@"; then passed=$((passed + 1)); else failed=$((failed + 1)); fi; }

# Runs a function in the background, at the priority $1. `collect` waits for it, prints its output and adds its counts.
declare -A background=()
reports=$(mktemp -d)
trap 'rm -rf "$reports"' EXIT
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
    cargo nextest run --workspace --no-fail-fast --test-threads $((2 * $(nproc))) "$@" -E "$filter"
  else
    local skips=()
    for name in "${left_out[@]}"; do skips+=(--skip "$name"); done
    cargo test --workspace --no-fail-fast "$@" -- "${skips[@]}"
  fi
}

lint() {
  count cargo fmt --all --check
  if cargo clippy --version >/dev/null 2>&1; then
    count cargo clippy --workspace --quiet --lib --bins --benches --tests --test '*' --features sim -- -D warnings
  else
    skip "clippy is not installed"
  fi
  one tools/lint/run.sh
}

# moto, an S3 server that verifies signatures.
install_moto() {
  python3 -c 'import moto.server, flask_cors' 2>/dev/null || [ -x target/moto/bin/moto_server ] && return 0
  say "installing moto"
  python3 -c 'import ensurepip' 2>/dev/null || apt-get install -y -qq --no-install-recommends python3-venv >/dev/null || exit 1
  python3 -m venv target/moto && target/moto/bin/pip install --quiet 'moto[s3]==5.2.1' flask flask-cors || exit 1
}

# The official Kubernetes client for Python.
install_client() {
  [ -x target/client/bin/python3 ] && target/client/bin/python3 -c 'import kubernetes' 2>/dev/null && return 0
  say "installing the Python client"
  python3 -c 'import ensurepip' 2>/dev/null || apt-get install -y -qq --no-install-recommends python3-venv >/dev/null || return 1
  python3 -m venv target/client && target/client/bin/pip install --quiet 'kubernetes==37.0.2'
}

# Chromium and what drives it.
install_browser() {
  command -v node >/dev/null && command -v npm >/dev/null || return 1
  command -v chromium >/dev/null || apt-get install -y -qq --no-install-recommends chromium >/dev/null || return 1
  [ -d target/browser/node_modules/playwright-core ] ||
    npm install --silent --no-audit --no-fund --prefix target/browser playwright-core@1.64.1 >/dev/null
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

# They are started without cargo, which would wait until clippy releases the build directory.
build_container_tests() {
  container_tests=$(cargo test --quiet --locked --test e2e --no-run --message-format json-render-diagnostics |
    jq -r 'select(.target.name == "e2e").executable') || { failed=$((failed + 1)); finish; }
}
containers() { count "$container_tests"; }

# Chromium aborts its requests when an interface of the machine changes, and the container tests add and remove some.
in_own_network() { unshare --net sh -c 'ip link set lo up && exec "$@"' sh "$@"; }

clients() {
  if curl --version 2>/dev/null | grep -q HTTP2; then
    one env TRAIN_PERCENT=10 sh benches/train.sh "$SKIFF_BINARY"
  else
    skip "benches/train.sh needs curl with HTTP/2"
  fi

  if install_client; then
    count target/client/bin/python3 tests/api/clients/python.py
    manifests=$upstream/manifests.tar.xz
    if [ -e "$manifests" ] || [ -n "${SKIFF_UPSTREAM:-}" ]; then
      count target/client/bin/python3 tests/api/clients/manifests.py "$manifests"
    else
      skip "tests/api/clients/manifests.py needs $manifests"
    fi
  else
    skip "tests/api/clients: the Python client cannot be installed"
  fi

  if install_browser; then
    count in_own_network node tests/api/clients/dashboard.mjs target/browser
  else
    skip "tests/api/clients/dashboard.mjs needs node, npm and Chromium"
  fi
}

checks() { count env SKIFF_BIN="$SKIFF_BINARY" tests/cluster/checks/run "$@"; }
machines() { count cargo test --quiet --test vm -- "$@"; }

short_soak() {
  one tests/cluster/soak/test_rules.py
  if [ -e /dev/loop-control ]; then
    one env -u SKIFF_OLD_BINARY tests/cluster/soak/soak.py --seed 19 --rounds 2
  else
    skip "tests/cluster/soak needs loop devices"
  fi
}

case ${1:-all} in
all)
  install_packages
  find_reference_data
  install_moto
  # The tests of release.sh read the licences of all crates, without a network.
  cargo fetch --quiet --locked
  say "building the tests"
  cargo test --quiet --locked --workspace --no-run || { failed=1; finish; }
  build_container_tests
  use_binary unoptimized
  # In the time that the tests leave idle.
  in_background 19 lint
  count run_tests
  end_to_end
  collect lint
  one tests/compat/check.py "$SKIFF_BINARY"
  # Last, since a machine that stalls for seconds is a fault that the test does not know of.
  short_soak ;;
quick)
  install_packages
  find_reference_data
  count cargo fmt --all --check
  # Simulations, bulk data, and tests that wait for real timeouts.
  left_out+=(responses_to_changed_objects {seeds,disk,etcd,refusals}_tests:: disk::tests:: tests::{chaos,cluster,etcd} s3::tests::
    sealed::tests:: certificate_manager::tests:: join::tests:: a_stuck_writer deep_directory_trees)
  count run_tests --lib --test tidy --test roundtrip --test schemagen ;;
lint)
  lint ;;
release)
  install_packages
  use_binary ./install.sh build
  build_container_tests
  end_to_end ;;
vm)
  install_packages
  use_binary ./install.sh build
  machines "${@:2}" ;;
long)
  install_packages
  use_binary ./install.sh build
  checks
  # Three consecutive seeds cover all layouts.
  first_seed=$RANDOM
  for offset in 0 1 2; do one tests/cluster/soak/soak.py --seed $((first_seed + offset)) --rounds 50; done
  one tests/cluster/soak/churn.py --cycles 2000
  machines ;;
checks)
  install_packages
  use_binary unoptimized
  checks "${@:2}" ;;
soak | churn)
  install_packages
  use_binary unoptimized
  one "tests/cluster/soak/$1.py" "${@:2}" ;;
*)
  echo "unknown argument '$1'; see the top of $0" >&2
  exit 2 ;;
esac
finish
