# shellcheck shell=bash
# Sourced by the trials of systems. Their machines have a directory and a network of their own, and end with the trial.
set -euo pipefail
SOURCES=$(realpath "$(dirname "$0")/../../..")
WAIT_SECS=600

# tools/vm.sh has one name for its network namespace. Private names keep these machines apart from others.
[ "${TRIAL_UNSHARED:-}" = $$ ] || TRIAL_UNSHARED=$$ exec unshare --mount --propagation private "$0" "$@"
mkdir -p /run/netns
mount -t tmpfs tmpfs /run/netns

D=$(mktemp -d /var/tmp/skiff-system.XXXXXX)
declare -A systems=()
passed=0

say() { echo "$(date +%T) $*"; }
fail() { echo "FAIL: $*" >&2; exit 1; }
usage() { sed -n '2,/^[^#]/s/^# \{0,1\}//p' "$0"; trap - EXIT; rmdir "$D"; exit 2; }

# vm I VERB [ARGUMENT]...
vm() { SKIFF_VM_SYSTEM=${systems[$1]} SKIFF_VM_DIR=$D/$1 "$SOURCES/tools/vm.sh" "$2" "$1" "${@:3}"; }
on() { vm "$1" sh "set -e; export SKIFF_INSTALL_WAIT_SECS=$WAIT_SECS; $2" </dev/null; }

# start I SYSTEM: boots a new machine. The image is built at its first use, and kept.
start() {
  local image
  local tool=(env -u SKIFF_VM_DIR SKIFF_VM_SYSTEM="$2" "$SOURCES/tools/vm.sh")
  image=$("${tool[@]}" dir)
  [ -f "$image/base.img" ] || "${tool[@]}" build

  systems[$1]=$2
  mkdir "$D/$1"
  ln -s "$image"/{base.img,kernel,initrd,key} "$D/$1/"
  vm "$1" start
}

# provide I FILE: puts the file of a release at /root/skiff, the test image among the node's images, and the application
# of the board at /root/application.sh.
provide() {
  "$SOURCES/tools/lab/mkimage" skiff.test/busybox:1 "$D/image.tar" >/dev/null
  on "$1" 'mkdir -p /var/lib/skiff/agent/images'
  vm "$1" put "$D/image.tar" /var/lib/skiff/agent/images/
  vm "$1" put "$2" /root/skiff
  vm "$1" put "$SOURCES/tests/machine/board/application.sh" /root/
}

# await I COMMAND: repeats the command until it succeeds.
await() {
  local deadline=$((SECONDS + WAIT_SECS)) said
  until said=$(on "$@" 2>&1); do
    ((SECONDS < deadline)) || fail "timed out on machine $1: $2: $said"
    sleep 3
  done
}

# await_starts I N: the page behind the application's Ingress has a line for each start of its container.
await_starts() { await "$1" "[ \$(curl -fsS -m 20 -H 'Host: web.test' http://127.0.0.1 | grep -c resolved) = $2 ]"; }

# is WHAT EXPECTED SEEN
is() { [ "$2" = "$3" ] || fail "$1: expected '$2', not '$3'"; }

# Runs a function, which ends the trial if it fails.
step() { say "$1"; "$@"; passed=$((passed + 1)); }

finish() {
  local status=$? number
  set +e
  if [ $status != 0 ]; then
    for number in "${!systems[@]}"; do
      on "$number" '! command -v skiff || timeout 120 skiff status; tail -n 30 /var/log/skiff*.log || journalctl -u "skiff*" -n 30'
    done
    if [ -n "${KEEP_SECS:-}" ]; then
      say "until $D/done exists: nsenter -m -t $$ env SKIFF_VM_DIR=$D/1 $SOURCES/tools/vm.sh sh 1"
      timeout "$KEEP_SECS" sh -c "until [ -e $D/done ]; do sleep 1; done"
    fi
  fi

  for number in "${!systems[@]}"; do vm "$number" cut; done
  rm -rf "$D"
  [ $passed = 0 ] || echo "$passed passed, $((status != 0)) failed, 0 skipped"
  exit $status
}
trap finish EXIT
trap 'exit 1' HUP INT TERM
