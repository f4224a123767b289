#!/usr/bin/env bash
# failover-under-load.sh [--minutes N] [--no-load] OLD NEW - rolling upgrades on busy processors must fence, kill and reset nothing.
#
# Three servers and an agent each run an exclusive pod, for N minutes (60). The hosts restart in turn: one pass upgrades them from the binary
# OLD to NEW, and the next pass goes back. Both binaries need --failover. With --no-load, something else has to keep the processors busy.
# CHECK_SLOWDOWN multiplies the time limits of the script, but not those of skiff.
here=$(dirname "$(realpath "$0")")
usage() { sed -n '2,/^here/s/^# \{0,1\}//p' "$0"; exit 2; }

if [ "${1:-}" != --run ]; then
  minutes=60 burners=$((2 * $(nproc)))
  while [[ ${1:-} = --* ]]; do
    case $1 in
    --minutes) minutes=${2:-}; shift ;;
    --no-load) burners=0 ;;
    *) usage ;;
    esac
    shift
  done
  [[ $# = 2 && -x $1 && -x $2 && $minutes =~ ^[1-9][0-9]*$ ]] || usage
  for binary in "$@"; do
    [[ $("$(realpath "$binary")" server --help) = *--failover* ]] || { echo "$binary has no fail-over" >&2; exit 2; }
  done
  SKIFF_BIN=$(realpath "$1")
  export SKIFF_BIN CHECKS=$here/checks PATH=$here/../../tools/lab:$PATH
  exec "$0" --run "$minutes" $burners "$SKIFF_BIN" "$(realpath "$2")"
fi

# shellcheck disable=SC1091,SC2016,SC2034,SC2086,SC2154 # The functions and variables are those of the checks.
{
  . "$CHECKS/lib.sh"
  . "$CHECKS/failover/site.bash"
  minutes=$2 burners=$3 binaries=("$4" "$5")
  # It is longer than a lease, so that a renewal which has stopped ends a pod before the next restart.
  PAUSE_SECS=20

  fail() {
    local logs; logs=$(mktemp -d /var/tmp/failover-logs-XXXXXX)
    cp $D/*.log $logs; k get nodes,pods,events -A -o yaml >$logs/objects.yaml
    wrong "$1; the logs are in $logs"
  }
  holds() { within 90 has_lease $1 "Held default/db$1-0" || fail "n$1 has the lease '$(lease $1)'"; }
  all_processes() { local name; for name in db{1..4} web; do echo "$name:" "$(processes $name | xargs)"; done | xargs; }
  judge() {
    [ -z "$(resets)" ] || fail "a watchdog has reset $(resets)"
    ! grep -a '^skiff-fence:' $D/?.log || fail "a guard has acted"
    ! grep -a 'cannot give the lease' $D/?.log || fail "skiff has stopped with its lease"
    [ "$(all_processes)" = "$first" ] || fail "the pods' processes were $first, and are $(all_processes)"
    local events
    within 30 'events=$(warnings) && k get --raw /readyz' || fail "the API does not answer"
    ! grep -E ' (NodeFenced|FailedOver):' <<<"$events" || fail "the leader has taken a node for dead"
  }
  restart() {
    local old; old=$(pid $1)
    lab stop $L $1
    within 60 "! kill -0 $old" || fail "skiff does not stop on n$1"
    # The old process has given its lease back, so a held lease is the work of the new one.
    SKIFF_BIN=$2 lab start $L $1
    [ $1 = 4 ] || within 120 "admin_host=$1 k get --raw /readyz" || fail "n$1 does not get ready"
    holds $1
  }

  machines 'server server server agent' --failover
  for host in 1 2 3 4; do workload StatefulSet db$host $host; holds $host; done
  workload Deployment web 0 "$(spread web)" 4
  first=$(all_processes)

  # The kernel may share the processors among sessions, so each loop gets its own.
  for ((i = 0; i < burners; i++)); do setsid --fork sh -c 'while :; do :; done' >/dev/null 2>&1; done

  end=$((SECONDS + minutes * 60))
  for ((turn = 0; SECONDS < end; turn++)); do
    host=$((turn % 4 + 1)) binary=${binaries[1 - turn / 4 % 2]}
    admin_host=$((host == 1 ? 2 : 1))
    echo "$(date -u +%T) n$host restarts with $binary, at load $(cut -d ' ' -f 1 /proc/loadavg)"
    restart $host "$binary"
    sleep $PAUSE_SECS
    judge
  done
  for host in 1 2 3 4; do holds $host; done
  right "$turn restarts in $minutes minutes: nothing was fenced, killed or reset; $(cat $D/?.log | grep -ac 'the machine does not answer') suspicions"
}
