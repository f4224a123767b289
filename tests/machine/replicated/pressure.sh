#!/usr/bin/env bash
# pressure.sh BINARY [SECONDS] - SQLite writes to a replicated volume for SECONDS (3600), on machines with 256 MB whose owner has little of it left.
#
# Fails if the commits stop for PAUSE_SECS (120), or if a kernel reports a hung task. A debug build may be too large for these machines.
# shellcheck source=tests/machine/replicated/trial.bash
. "$(dirname "$0")/trial.bash"
seconds=${2:-3600} PAUSE_SECS=${PAUSE_SECS:-120}
export SIZE=256Mi
export SKIFF_VM_MEMORY=${SKIFF_VM_MEMORY:-256}
# An eviction would end the writes instead of testing them.
export AGENT_FLAGS="--eviction-hard 'memory.available<1Mi'"

start_sqlite() {
  # An emulated node that thrashes misses its lease. The selector exempts the pod from fail-over, which would end the pressure.
  NODE=vm1 start_writer sqlite sqlite sqlite
  await_rows sqlite
  await_paired
}

squeeze() {
  local owner directory=/var/lib/skiff/storage since=$EPOCHREALTIME began=$SECONDS pause
  owner=$(machine_of sqlite)
  [ "$CLASS" != replicated ] || directory=$(mount_of sqlite)
  each on "echo $PAUSE_SECS >/proc/sys/kernel/hung_task_timeout_secs"
  cp "$HERE/agent/squeeze.sh" "$D/files/"
  download "$owner" squeeze.sh /root/squeeze.sh
  on "$owner" "systemd-run --quiet --unit squeeze /root/squeeze.sh $directory/ballast"

  while ((SECONDS - began < seconds)); do
    sleep $((seconds < 60 ? seconds : 60))
    pause=$(longest_pause sqlite "$since")
    is "the kernels' reports of hung tasks" '' "$(kernels_said 'blocked for more than')"
    ((${pause%.*} < PAUSE_SECS)) || fail "the commits have stopped for $pause s"
    is "the machine that writes" "$owner" "$(machine_of sqlite)"
    on "$owner" 'systemctl is-active --quiet squeeze' || fail "the pressure has ended"
    say "$(wc -l <"$D/rows/sqlite") rows, longest pause $pause s, $(on "$owner" "grep -E '^(MemAvailable|Dirty):' /proc/meminfo" | xargs)"
  done
  on "$owner" 'systemctl stop squeeze'
}

step start_cluster "$1" 2 sqlite
step start_sqlite
step squeeze
step await_paired
step verify_sqlite
step check_kernels
