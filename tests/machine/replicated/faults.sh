#!/usr/bin/env bash
# faults.sh BINARY SEED COUNT - PostgreSQL and SQLite write to replicated volumes through COUNT faults, of which up to six overlap.
#
# No acknowledged row may be lost, no two instances may write at once, and the databases and both copies must be sound at the end.
# After LIMIT_SECS or a signal, the trial ends its round and gives its verdict. MACHINES is the number of agents (2).
# ONLY names the faults to draw from, such as "cut_power hang_disk".
ENDS_GENTLY=1
# shellcheck source=tests/machine/replicated/trial.bash
. "$(dirname "$0")/trial.bash"
[[ ${2:-} =~ ^[0-9]+$ && ${3:-} =~ ^[0-9]+$ ]] || usage
seed=$2 count=$3

# A fault's share of the draws is how often it is named.
LIGHT=(cut_link cut_link lose_packets lose_packets cut_from_servers lose_requests lose_answers cut_from_all hang_disk hang_disk fill_disk
  stop_skiff hang_skiff crash_skiff crash_skiff kill_skiff upgrade_skiff upgrade_skiff kill_server)
# These cost a boot or new pods. They share a few rounds, so that one wait serves several of them.
HEAVY=(cut_power cut_power cut_power cut_power cut_site fail_disk fail_disk restore_snapshot)
# The seconds from a round's last fault to its mending: within DRBD's timeout, beyond it, and beyond the fencing of a node.
HOLDS=(1 2 3 5 5 8 12 12 12 45)
read -ra only <<<"${ONLY:-}"
CLAIMS=(postgres-data sqlite) ROLES=(owner standby)
declare -A tally=()
caused=0 rounds=0 hold=0

# draw VARIABLE CHOICE...
draw() {
  local index=$((RANDOM % ($# - 1) + 2))
  printf -v "$1" %s "${!index}"
}

# Sets the plan of the next round. The draws depend only on the seed and the round, and not on what has happened.
plan_round() {
  local size index heavy fault role
  RANDOM=$((seed * 1009 + rounds))
  draw claim "${CLAIMS[@]}"
  draw hold "${HOLDS[@]}"
  draw size 1 3 4 5 5 6 6 6
  heavy=$((RANDOM % 4 == 0)) resync=$((RANDOM % 8 == 0)) plan=()
  for ((index = 0; index < size; index++)); do
    if [ ${#only[@]} != 0 ]; then
      draw fault "${only[@]}"
    elif ((heavy && (index == size - 1 || RANDOM % 2))); then
      draw fault "${HEAVY[@]}"
    else
      draw fault "${LIGHT[@]}"
    fi
    draw role "${ROLES[@]}"
    plan+=("$((index == 0 ? 0 : RANDOM % 5)).$((RANDOM % 10)) $fault $role $((RANDOM % 3 + 1))")
  done
}

# cause FAULT ROLE SERVER: sets `target` to the words for the round's line. The roles are those at the round's start.
cause() {
  local machine=$owner peer=$standby
  [ "$2" = owner ] || machine=$standby peer=$owner
  target="$2"
  case $1 in
  cut_site | restore_snapshot) target=''; "$1" ;;
  kill_server) target=s$3; kill_server "$3" ;;
  cut_link) target=''; cut_link "$machine" "$peer" ;;
  lose_packets) target="from $2"; lose_packets "$machine" "$peer" ;;
  *) is_on "$machine" && "$1" "$machine" ;;
  esac
}

find_roles() {
  if [ "$CLASS" = replicated ]; then
    owner=$(owner_of "$claim") standby=$(standby_of "$claim")
  else
    owner=$(machine_of "${claim%-data}") standby=$((owner % AGENTS + 1)) resync=0
  fi
}

round() {
  local began=$SECONDS since=$EPOCHREALTIME entry delay fault role server mended text='' during=''
  plan_round
  find_roles
  # A later restore then finds records that are up to five rounds old.
  ((rounds % 5)) || save_snapshot || fail "cannot save a snapshot"
  rounds=$((rounds + 1))
  echo "$(date +%T) round $rounds: $claim on vm$owner and vm$standby, resync $resync, hold $hold s:$(printf ' [%s]' "${plan[@]}")" >>"$D/logs/plans.log"

  if ((resync)) && begin_resync "$claim"; then during=resync; fi
  for entry in "${plan[@]:0:count-caused}"; do
    read -r delay fault role server <<<"$entry"
    [ -n "$during" ] || sleep "$delay"
    # A repetition changes nothing, so it does not count.
    cause "$fault" "$role" "$server" && [[ $text != *" $fault($target)"* ]] || continue
    echo "$(date +%T) caused $fault $target" >>"$D/logs/plans.log"
    text+=" $fault($target)${during:+ in a resync}"
    caused=$((caused + 1))
    tally[$fault]=$((${tally[$fault]:-0} + 1))
    [ -z "$during" ] || tally[in_a_resync]=$((${tally[in_a_resync]:-0} + 1))
    during=''
  done
  sleep "$hold"

  mended=$SECONDS
  recover postgres sqlite
  check_rows postgres
  check_rows sqlite
  check_kernels
  say "round $rounds, $caused faults: $claim on vm$owner:${text//()/}; mended at $((mended - began)) s, whole at $((SECONDS - began)) s;" \
    "pauses $(longest_pause postgres "$since") s and $(longest_pause sqlite "$since") s"
}

survive_faults() {
  local deadline=$((SECONDS + ${LIMIT_SECS:-1000000})) fault
  await_paired
  while ((caused < count && SECONDS < deadline)) && [ ! -e "${STOP_FILE:-}" ]; do round; done
  say "$caused of $count faults in $rounds rounds:$(for fault in "${!tally[@]}"; do echo " $fault ${tally[$fault]}"; done | sort | paste -sd ,)"
}

verify_volumes() {
  stop_writers postgres sqlite
  await_paired
  for claim in postgres-data postgres-wal sqlite; do verify_copies "$claim"; done
  check_kernels
}

step start_cluster "$1" "${MACHINES:-2}" postgres sqlite
step start_databases
step survive_faults
step verify_postgres
step verify_sqlite
[ "$CLASS" != replicated ] || step verify_volumes
