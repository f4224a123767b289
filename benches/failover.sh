#!/usr/bin/env bash
# failover.sh BINARY [RUNS] - for how many seconds requests are disturbed when a machine or its disk fails, as the median and the worst of 10 runs.
#
# Each run has a lab of its own, and takes about two minutes. These variables choose the cases:
#   SETTINGS   default failover
#   VICTIMS    leader server agent beside-witness (the leader of two servers with a witness)
#   FAULTS     power cable hung (the store's disk, or an agent's) read-only (the whole disk) shutdown
# JOBS is the number of labs that run at once (1). Each lab adds load, which may lengthen the times of the others.
# RESULTS names the file that gets the figures of each run. Runs that the file already has are skipped, so the command can be resumed.
# A request is disturbed if it fails or takes over a second. The figure is the time from the fault to the start of the last such request.
# "never" means that the application was still down, or the owner not told, after 100 s.
here=$(dirname "$(realpath "$0")")

# one RESULTS SETTING VICTIM FAULT RUN
one() {
  local lines
  ! grep -q "^${*:2} " "$1" || return 0
  if ! lines=$("$0" --run "$2" "$3" "$4" </dev/null); then
    echo "${*:2}: ${lines##*$'\n'}" >&2
    return 1
  fi
  # One write, so that an interrupted run leaves nothing.
  lines=$(sed -n "s/^./${*:2} &/p" <<<"$lines")
  cat <<<"$lines" >>"$1"
  echo "${*:2}: done" >&2
}

if [ "${1:-}" != --run ]; then
  [[ -x ${1:-} && ${2:-10}${JOBS:-1} =~ ^[0-9]+$ ]] || { sed -n '2,/^here/s/^# \{0,1\}//p' "$0"; exit 2; }
  SKIFF_BIN=$(realpath "$1")
  export SKIFF_BIN CHECKS=$here/../tests/cluster/checks PATH=$here/../tools/lab:$PATH
  export -f one
  results=${RESULTS:-$(mktemp /var/tmp/failover-results-XXXXXX)}
  : >>"$results" || exit
  echo "the results of each run go to $results" >&2

  # All cases advance together, so that an unfinished file already has some runs of each.
  for run in $(seq "${2:-10}"); do
    for setting in ${SETTINGS:-default failover}; do
      for victim in ${VICTIMS:-leader server agent beside-witness}; do
        for fault in ${FAULTS:-power cable hung read-only shutdown}; do echo "$setting $victim $fault $run"; done
      done
    done
  done | xargs -r -L 1 -P "${JOBS:-1}" bash -c 'one "$@"' "$0" "$results"
  status=$?
  python3 "$here/failover.py" sum-up <"$results" || exit
  [ $status = 0 ] || { echo "some runs are missing: repeat the command with RESULTS=$results" >&2; exit 1; }
  exit
fi

# shellcheck disable=SC1091,SC2034,SC2086,SC2154 # The functions and variables are those of the checks.
{
  . "$CHECKS/lib.sh"
  . "$CHECKS/failover/site.bash"
  . "$CHECKS/faults/disks.bash"
  # Any host may turn out to be the victim. The disks come first, since they would hide the images of a host.
  disk_of() { if [ "$1" = hung ] && [ $2 != 4 ]; then echo $D/$2/server; else echo $D/$2; fi; }
  if [[ $4 = hung || $4 = read-only ]]; then for host in 1 2 3 4; do own_disk "$(disk_of "$4" $host)"; done; fi
  . "$CHECKS/health/receiver.bash"
  flags=(--servicelb-pool 198.18.0.200 --alert-url "$RECEIVER/hook")
  [ "$2" = default ] || flags+=(--failover)
  case $3 in
  agent) roles='server server witness agent' nodes=3 ;;
  beside-witness) roles='server server witness' nodes=2 ;;
  *) roles='server server server' nodes=3 ;;
  esac
  machines "$roles" "${flags[@]}"
  case $3 in agent) lost=4 ;; server) lost=$(($(leader) % 3 + 1)) ;; *) lost=$(leader) ;; esac
  admin_host=$((lost == 1 ? 2 : 1))

  workload Deployment web 0 "$(spread web)" $nodes; workload Deployment single $lost; workload StatefulSet db $lost
  k expose deployment web --name outer --type LoadBalancer --port 8080 --target-port 80 >/dev/null
  k create ingress web --class skiff --rule '/*=web:80' >/dev/null
  within 60 on 0 curl -sf --fail-early -m 1 198.18.0.200:8080 198.18.0.$admin_host || broken "the application does not answer"
  [ "$2" = default ] || within 60 has_lease $lost 'Held default/db-0' || broken "no lease"
  inside=("Service=$(field svc/web .spec.clusterIP):80" "Deployment=$(field svc/single .spec.clusterIP):80" "StatefulSet=$(field svc/db .spec.clusterIP):80")

  # The fault falls anywhere between two heartbeats.
  pause=$((3 + RANDOM % 10)).$((RANDOM % 10))
  on $admin_host python3 "$(dirname "$0")/failover.py" measure $D "${inside[@]}" & first=$!
  on 0 python3 "$(dirname "$0")/failover.py" measure $D LoadBalancer=198.18.0.200:8080 Ingress=198.18.0.$admin_host:80 alert= & second=$!
  background $admin_host "${KUBECTL:-kubectl}" --cache-dir $D/cache --kubeconfig $D/kc$admin_host proxy --port 8001
  within 30 on $admin_host curl -sf 127.0.0.1:8001/version || broken "no proxy for the API"
  on $admin_host python3 "$(dirname "$0")/failover.py" measure $D writes=127.0.0.1:8001 & third=$!
  sleep $pause; touch $D/fault
  case $4 in
  power) pull_plug $lost ;;
  cable) cable $lost down ;;
  hung) hang_disk "$(disk_of "$4" $lost)" ;;
  read-only) mount -o remount,abort $D/$lost ;;
  shutdown) shut_down $lost ;;
  esac
  wait $first && wait $second && wait $third && right ''
}
