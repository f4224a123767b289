# shellcheck shell=bash
# Sourced first by each trial, whose first argument is the binary. Isolates the trial, and keeps the evidence if it fails.
#
# Variables: KEEP_SECS keeps the machines of a failed trial for that long, EVIDENCE names the directory for its logs, and
# PATIENCE_SECS limits each wait (600). BACKEND is that of the pod network. CLASS=local-path tests the trial itself, without replication.
HERE=$(realpath "$(dirname "$0")")

if [ -z "${LAB_ISOLATED:-}" ] && [ -x "${1:-}" ]; then
  SKIFF_VM_SYSTEM=debian "$HERE/../../../tools/vm.sh" prepare || exit 1
  [ -n "${ENDS_GENTLY:-}" ] || exec "$HERE/../../../tools/lab/isolate" "$0" "$@"

  # The isolation ends ten seconds after a signal, which is too early for a verdict. So the first signal only creates a file.
  export STOP_FILE=/var/tmp/skiff-replicated-stop.$$
  setsid "$HERE/../../../tools/lab/isolate" "$0" "$@" &
  isolation=$!
  trap 'if [ -e "$STOP_FILE" ]; then kill $isolation; else touch "$STOP_FILE"; echo "ending after this round; signal again to abort"; fi' HUP INT TERM
  while kill -0 $isolation 2>/dev/null; do wait $isolation; done
  rm -f "$STOP_FILE"
  wait $isolation
  exit
fi

# shellcheck source=tests/machine/systems/machine.bash
. "$HERE/../systems/machine.bash"
[ -x "${1:-}" ] || usage
WAIT_SECS=${PATIENCE_SECS:-600} CLASS=${CLASS:-replicated}
export SKIFF_VM_WATCHDOG=1 SKIFF_VM_CPUS=1 SKIFF_VM_LEAN=1 SKIFF_VM_SECOND_DISK=2G

LIBRARIES=("$HERE"/{cluster,volumes,writers,faults,cases}.bash)
for library in "${LIBRARIES[@]}"; do
  # shellcheck source=/dev/null
  . "$library"
done

# Writes $D/env, which gives any shell of root the functions of the libraries. Each call reads the libraries anew.
write_env() {
  local name
  # The process IDs of the isolation mean nothing outside, so the way in is a process with a unique name.
  (setsid bash -c "exec -a $D/anchor sleep infinity" &)
  {
    export -p
    declare -p D HERE SOURCES WAIT_SECS CLASS AGENTS systems
    declare -f say fail is vm
    printf '. %q\n' "${LIBRARIES[@]}"
    echo 'set -euo pipefail; "$@"'
  } >"$D/call"
  {
    echo "D=$D"
    echo "in_lab() { nsenter -m -n -p -i -u -t \"\$(pgrep -xf '$D/anchor infinity')\" env -i --chdir=\"\$PWD\" /bin/bash $D/call \"\$@\"; }"
    for name in vm $(grep -ohP '^\w+(?=\(\))' "${LIBRARIES[@]}"); do echo "$name() { in_lab $name \"\$@\"; }"; done
  } >"$D/env"
}

conclude() {
  local status=$?
  set +e
  if [ $status != 0 ] && [ -d "$D/logs" ]; then
    keep_evidence "${EVIDENCE:-/var/tmp/skiff-evidence.${D##*.}}"
    [ -z "${KEEP_SECS:-}" ] || say "to look around: . $D/env"
    # `finish` prints its count only after a step has passed.
    [ "$passed" != 0 ] || echo "0 passed, 1 failed, 0 skipped"
  fi
  [ $status != 0 ] && [ -n "${KEEP_SECS:-}" ] || kill_servers
  (exit $status)
  finish
}
trap conclude EXIT
