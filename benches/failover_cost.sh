#!/usr/bin/env bash
# failover_cost.sh BINARY [SECONDS] - what fail-over and alerts cost an idle cluster, over 300 s.
#
# Three servers, an agent on their LAN and an agent behind a router run once with both features off, and once with both on.
# Each cluster is measured without pods, and then with a StatefulSet's pod on each node, for which fail-over renews a lease.
# Memory and CPU time are those of a host's skiff processes, with the guard. The traffic is that of its interface, in both directions.
here=$(dirname "$(realpath "$0")")

if [ "${1:-}" != --run ]; then
  [[ -x ${1:-} && ${2:-300} =~ ^[1-9][0-9]*$ ]] || { sed -n '2,/^here/s/^# \{0,1\}//p' "$0"; exit 2; }
  SKIFF_BIN=$(realpath "$1")
  export SKIFF_BIN CHECKS=$here/../tests/cluster/checks PATH=$here/../tools/lab:$PATH
  set -o pipefail
  for setting in off on; do "$0" --run $setting "${2:-300}" || exit; done | python3 "$here/failover.py" compare
  exit
fi

# shellcheck disable=SC1091,SC2016,SC2034,SC2086,SC2154 # The functions and variables are those of the checks.
{
  . "$CHECKS/lib.sh"
  . "$CHECKS/failover/site.bash"
  . "$CHECKS/health/receiver.bash"
  setting=$2 secs=$3

  # Each host runs a copy of its own, or the hosts would share the pages of the file.
  for host in 1 2 3 4 5; do cp "$SKIFF_BIN" $D/skiff$host; done
  lab() { if [ $1 = start ]; then SKIFF_BIN=$D/skiff$3 command lab "$@"; else command lab "$@"; fi; }

  # Prints the PSS and its anonymous part in kB, the clock ticks and the bytes so far.
  sample() {
    local dir
    for dir in /proc/[0-9]*; do
      if [ $dir/exe -ef $D/skiff$1 ] && [ "$(cut -d '' -f 1 $dir/cmdline | grep -c pause)" = 0 ]; then cat $dir/smaps_rollup $dir/stat; fi
    done 2>/dev/null | awk '$1 == "Pss:" { pss += $2 } $1 == "Pss_Anon:" { anonymous += $2 } $2 ~ /^\(/ { ticks += $14 + $15 + $16 + $17 }
      END { printf "%d %d %d ", pss, anonymous, ticks }'
    on $1 awk '$1 == "eth0:" { print $2 + $10 }' /proc/net/dev
  }
  measure() {
    local host first before=() began=() roles=([4]=agent [5]=remote-agent)
    first=$(leader); roles[first]=leader; roles[first % 3 + 1]=server
    sleep $((secs < 30 ? secs : 30))
    for host in "${!roles[@]}"; do before[host]=$(sample $host); began[host]=$EPOCHREALTIME; done
    sleep $secs
    for host in "${!roles[@]}"; do echo "$setting $1 ${roles[host]} ${began[host]} ${before[host]} $EPOCHREALTIME $(sample $host)"; done
    [ "$(leader)" = $first ] || broken "the leader has changed"
  }

  flags=()
  [ $setting = off ] || flags=(--failover --alert-url "$RECEIVER/hook" --alert-heartbeat-url "$RECEIVER/alive")
  machines 'server server server agent' "${flags[@]}"

  # Host 0 is the router.
  lab hosts $L 5; mkfifo $D/watchdog5
  (trap - EXIT; watchdog 5) >/dev/null 2>&1 & disown
  on 0 sh -ec 'ip address add 198.18.1.254/24 dev lan; cd /proc/sys/net/ipv4; echo 1 >ip_forward
    echo 0 | tee conf/all/send_redirects >conf/lan/send_redirects'
  on 5 sh -ec 'ip -4 address flush dev eth0; ip address add 198.18.1.5/24 dev eth0; ip route add default via 198.18.1.254'
  lab start $L 5 agent --server $API --token $TOKEN --watchdog-device $D/watchdog5
  within 90 ready n5 || broken "the remote agent is not Ready: $(tail -n 1 $D/5.log)"

  for host in 1 2 3 4 5; do [ $setting = off ] || within 60 has_lease $host Held || broken "n$host holds no lease"; done
  measure no-pods
  for host in 1 2 3 4 5; do
    workload StatefulSet db$host $host
    [ $setting = off ] || within 60 has_lease $host "Held default/db$host-0" || broken "n$host holds no lease for its pod"
  done
  measure exclusive-pod
  right ''
}
