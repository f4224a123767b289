#!/usr/bin/env bash
# beside.sh - shows that tests leave an installed cluster and its machine alone. Run it only on a throw-away machine.
#
#   beside.sh configure              before the installation: writes a config.yaml with a backup directory
#   beside.sh deploy                 after it: starts an application behind an Ingress, from the image skiff.test/busybox:1
#   beside.sh run COMMAND...         the command must succeed, fail no request to the application, and change nothing
#   beside.sh interrupt COMMAND...   the same, but the command gets a Ctrl-C once it runs a container
set -euo pipefail
backups=/srv/backups
notes=/srv/beside

fail() { echo "FAIL: $*" >&2; exit 1; }
request() { curl -fsS -m 20 -H 'Host: web.test' http://127.0.0.1 2>&1; }
count_shims() { { grep -sx containerd-shim /proc/[0-9]*/comm || true; } | wc -l; }

# Prints what the tests must not change. It needs no package that a minimal Debian lacks.
machine_state() {
  ls /sys/class/net
  cat /proc/net/route /proc/self/mounts
  nft --numeric --stateless list ruleset
  find /etc/systemd/system /etc/rc?.d -type l ! -name 'K[0-9]*'
  find $backups /etc/skiff /usr/local/bin /opt -printf '%p %s %T@\n'
  find /tmp /sys/fs/cgroup -name 'sk.*' -o -name 'kubepods*'
  cat /proc/[0-9]*/comm | grep -E '^(skiff|containerd|etcd|cargo|rustc|python|busybox|sleep$)'
  losetup --list
  # The parameters that are left out are counters.
  find /proc/sys -type f -perm -u+rw ! -name ns_last_pid ! -name perf_event_max_sample_rate -exec grep -sH '' {} +
  skiff kubectl get nodes,namespaces -o name
  skiff kubectl get pods -A -o 'jsonpath={.items[*].status.containerStatuses[*].containerID}'
}
save_state() { { machine_state 2>/dev/null || true; } | sort >"$notes/$1"; }

# A terminal sends the signal to a whole process group.
interrupted() {
  local shims job
  shims=$(count_shims)
  set -m
  env --default-signal=INT "$@" </dev/null &
  job=$!
  set +m
  until (($(count_shims) > shims)); do
    kill -0 $job || fail "the command has ended before it ran a container"
    sleep 1
  done
  sleep 5
  kill -INT -- -$job
  if wait $job; then fail "the interrupted command has succeeded"; fi
}

watched() {
  local prober status=0
  rm -rf $notes
  mkdir $notes
  save_state before
  until [ -e $notes/done ]; do request || true; sleep "${LAB_POLL_SECS:-0.5}"; done >$notes/answers &
  prober=$!

  ("$@") || status=$?
  touch $notes/done
  wait $prober
  save_state after

  diff $notes/before $notes/after || fail "the machine has changed"
  if grep -vx resolved $notes/answers; then fail "requests to the application have failed"; fi
  echo "$(wc -l <$notes/answers) requests were answered, and $(wc -l <$notes/after) lines of the machine's state are as before"
  [ $status = 0 ] || fail "the command has failed"
}

case ${1:-} in
configure)
  mkdir -p /etc/skiff $backups
  # With these schedules, a new file can only come from a test.
  printf '%s\n' "volume-backups: $backups" "snapshot-dir: $backups/snapshots" 'snapshot-schedule-cron: "0 0 29 2 *"' \
    'volume-backup-schedule-cron: never' >/etc/skiff/config.yaml ;;
deploy)
  # shellcheck source=tests/machine/board/application.sh
  . "$(dirname "$0")/board/application.sh"
  deploy
  until [ "$(request)" = resolved ]; do
    ((SECONDS < 600)) || fail "the application does not answer"
    sleep 2
  done
  # This shows that the configuration is in use.
  skiff snapshot save
  ls $backups/snapshots/*
  # The cluster saves snapshots of its own for a minute after a change of volumes.
  while [ -n "$(find $backups -newermt '-70 seconds')" ]; do sleep 5; done ;;
run) watched "${@:2}" ;;
interrupt) watched interrupted "${@:2}" ;;
*) sed -n '2,/^set /{/^set /d;s/^# \{0,1\}//;p}' "$0"; exit 2 ;;
esac
