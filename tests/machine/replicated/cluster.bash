# shellcheck shell=bash
# Three servers and the judge on this host, and the agents vm1, vm2 and so on, which are emulated machines.
#
# All state is in files below $D, so that another shell can call these functions too.
API=https://10.77.0.251:6443 TOKEN=trial-token-trial-token HOST=10.77.0.254

outside() { ip netns exec skiffvm "$@"; }
k() { outside "$D/files/skiff" kubectl --kubeconfig "$D/kc1" "$@"; }
# Runs a command of skiff, such as `volume list`.
sk() { KUBECONFIG=$D/kc1 outside "$D/files/skiff" "$@"; }

until_true() {
  local deadline=$((SECONDS + WAIT_SECS))
  until "$@" >/dev/null 2>&1; do
    ((SECONDS < deadline)) || fail "timed out: $*"
    sleep "${POLL_SECS:-1}"
  done
}

# each FUNCTION [ARGUMENT]...: calls FUNCTION MACHINE ARGUMENT... for all agents at once.
each() {
  local number job jobs=()
  for number in $(seq "$AGENTS"); do
    "$1" "$number" "${@:2}" &
    jobs+=($!)
  done
  for job in "${jobs[@]}"; do wait "$job" || fail "$* has failed on a machine"; done
}

# daemon NAME COMMAND...: runs the command in the machines' network, apart from this shell's jobs and signals.
daemon() {
  (
    setsid ip netns exec skiffvm "${@:2}" </dev/null >>"$D/logs/$1.log" 2>&1 &
    echo $! >"$D/$1.pid"
  )
}

end_daemon() {
  local pid
  [ -f "$D/$1.pid" ] || return 0
  pid=$(<"$D/$1.pid")
  rm -f "$D/$1.pid"
  kill -KILL "$pid" 2>/dev/null || return 0
  timeout 10 tail --pid "$pid" -s 0.05 -f /dev/null
}

# qemu removes this file when the watchdog switches the machine off.
is_on() { [ -e "$D/$1/pid$1" ]; }

ssh_options() {
  echo "-i $D/$1/key -S $D/$1/ssh -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -o LogLevel=ERROR" \
    "-o KexAlgorithms=curve25519-sha256 -o ConnectTimeout=90 -o ServerAliveInterval=5 -o ServerAliveCountMax=12 root@10.77.0.$1"
}

# on MACHINE COMMAND: replaces the function of machine.bash. It shares one connection, because a login takes the machine seconds.
on() {
  local options
  is_on "$1" || { echo "vm$1 is off" >&2; return 255; }
  read -ra options < <(ssh_options "$1")
  outside timeout --foreground "${COMMAND_SECS:-$WAIT_SECS}" ssh -n "${options[@]}" "set -e; ${*:2}"
}

connect() {
  local options
  end_daemon "ssh$1"
  rm -f "$D/$1/ssh"
  read -ra options < <(ssh_options "$1")
  daemon "ssh$1" ssh -MN "${options[@]}"
  POLL_SECS=0.2 until_true test -S "$D/$1/ssh"
}

# Switches a machine on, unless it runs.
boot() {
  if is_on "$1"; then return; fi
  cat "$D/$1/console$1.log" >>"$D/logs/console$1.log"
  vm "$1" boot
  connect "$1"
}

# start_server NUMBER: does nothing if the server runs.
start_server() {
  local join=(--server "$API")
  if [ -f "$D/s$1.pid" ] && kill -0 "$(<"$D/s$1.pid")" 2>/dev/null; then return; fi
  [ "$1" != 1 ] || join=()
  daemon "s$1" "$D/files/skiff" server --disable-agent --failover --election-timeout 2s --token $TOKEN "${join[@]}" --node-name "s$1" \
    --default-local-storage-path /var/lib/skiff/storage --data-dir "$D/s$1" --write-kubeconfig "$D/kc$1" --{bind-address,node-ip}="10.77.0.25$1" --flannel-backend "${BACKEND:-vxlan}"
}
server_is_ready() { outside "$D/files/skiff" kubectl --kubeconfig "$D/kc$1" get --raw /readyz --request-timeout 3s; }
kill_servers() { end_daemon s1; end_daemon s2; end_daemon s3; }

# Starts the first server, and lets the others join.
join_servers() {
  local number
  for number in 1 2 3; do
    start_server $number
    until_true server_is_ready $number
  done
}

restart_servers() {
  local number
  for number in 1 2 3; do start_server $number; done
  for number in 1 2 3; do until_true server_is_ready $number; done
}

# The node takes part in fail-over, and has no taint.
holds_lease() { k get node "vm$1" -o 'jsonpath={.spec.taints}{.metadata.annotations.failover\.skiff\.io/lease}' | grep -E '^\{.*Held'; }

publish_binary() {
  strip -o "$D/files/skiff.new" "$1"
  mv "$D/files/skiff.new" "$D/files/skiff"
}

# download MACHINE FILE PATH: plain HTTP spares the emulated processor the cipher of ssh.
download() { on "$1" "curl -fsS --create-dirs -o $3.new http://$HOST:8001/$2; chmod 755 $3.new; mv $3.new $3"; }

# install_skiff MACHINE ARGUMENTS
install_skiff() {
  connect "$1"
  on "$1" 'command -v drbdsetup && command -v dmsetup' >/dev/null || vm "$1" unpack drbd-utils dmsetup
  download "$1" prepare.sh /usr/local/sbin/trial-prepare
  download "$1" skiff /root/skiff
  download "$1" image.tar /var/lib/skiff/agent/images/image.tar
  on "$1" "trial-prepare install; SKIFF_INSTALL_WAIT_SECS=$WAIT_SECS ./skiff install $2 --token $TOKEN; sync" >"$D/logs/install$1.log"
}
install_agent() { install_skiff "$1" "agent --server $API ${AGENT_FLAGS:-}"; }

# start_machines BINARY COUNT WRITER...: the machines get an image with what these writers need.
start_machines() {
  local number job jobs=()
  AGENTS=$2
  mkdir "$D"/{files,logs,rows}
  for number in $(seq "$AGENTS"); do
    # shellcheck disable=SC2004,SC2034 # an associative array of machine.bash
    systems[$number]=debian
  done
  write_env

  for number in $(seq "$AGENTS"); do
    start "$number" debian &
    jobs+=($!)
    # The first machine creates the network.
    POLL_SECS=0.2 until_true is_on "$number"
  done

  publish_binary "$1"
  make_image "${@:3}"
  cp "$HERE/agent/prepare.sh" "$D/files/"
  for number in 1 2 3; do outside ip address add 10.77.0.25$number/24 dev br0; done
  daemon judge python3 "$HERE/judge.py" "$D/rows" "$D/logs"
  daemon files python3 -m http.server --bind $HOST --directory "$D/files" 8001

  for job in "${jobs[@]}"; do wait "$job"; done
  say "the machines have booted"
}

# start_cluster BINARY AGENTS WRITER...
start_cluster() {
  local number
  start_machines "$@"
  join_servers
  each install_agent
  for number in $(seq "$AGENTS"); do until_true holds_lease "$number"; done
}

replace_agent() {
  download "$1" skiff /root/skiff
  on "$1" 'rm -f /root/skiff.twin; ln -f /root/skiff /usr/local/bin/skiff; sync -f /root; systemctl restart --no-block skiff-agent'
}

# install_binary FILE: restarts all servers and agents with that file. The servers keep their quorum.
install_binary() {
  local number
  publish_binary "$1"
  for number in 1 2 3; do
    end_daemon s$number
    start_server $number
    until_true server_is_ready $number
  done
  each replace_agent
}

describe_machine() {
  COMMAND_SECS=60 on "$1" 'set +e; drbdsetup status --verbose --statistics; dmsetup info -c; losetup; free -m; ps axfo pid,stat,wchan:20,rss,args
    cat /proc/mounts; nft list ruleset; dmesg' >"$2/state$1.txt" 2>&1 || true
}

# keep_evidence DIRECTORY
keep_evidence() {
  local kind
  mkdir -p "$1"
  each describe_machine "$1"
  for kind in nodes pods pvc pv replicatedvolumes.volume.skiff.io; do k get $kind -o yaml --request-timeout 10s >"$1/$kind.yaml" 2>&1 || true; done
  k get events -A --request-timeout 10s >"$1/events.txt" 2>&1 || true
  for kind in $(k get pods -o name --request-timeout 10s); do k logs "$kind" --request-timeout 20s >"$1/${kind#*/}.log" 2>&1 || true; done
  cp -R "$D"/{logs,rows} "$D"/[0-9]/console*.log "$1/"
  say "the evidence is in $1"
}
