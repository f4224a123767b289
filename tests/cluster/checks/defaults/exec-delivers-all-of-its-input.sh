#!/usr/bin/env bash
# `kubectl exec -i POD -- sh -c 'cat >FILE' <DUMP` stores the whole dump. Such a command closes its standard output before it has read its input.
# That holds with WebSocket and SPDY, and with containerd's shim unless SKIFF_RUNTIME_SHIM names skiff's. A command whose end skiff does
# not see is no success.
. "$CHECKS/lib.sh"
up 1; pod shell '' '' 'env: [{name: WORD, value: own}], workingDir: /tmp, securityContext: {runAsUser: 1000, capabilities: {drop: [ALL]}}'
running pod/shell
head -c 20000000 /dev/urandom >$D/dump; sum=$(md5sum <$D/dump)
run() { timeout 60 lab k $L exec -i shell -- "$@" 2>$D/errors; echo "exit $?"; }
stored() { echo "$(run sh -c "$1"), $(k exec shell -- sh -c 'md5sum </dev/shm/dump; rm /dev/shm/dump')"; }

for websockets in true false; do
  export KUBECTL_REMOTE_COMMAND_WEBSOCKETS=$websockets; with="with WebSocket $websockets"
  is "the shell becomes cat, $with" "exit 0, $sum" "$(stored 'cat >/dev/shm/dump' <$D/dump)"
  is "the command closes its standard error, $with" "exit 0, $sum" "$(stored 'exec 2>&-; cat >/dev/shm/dump; true' <$D/dump)"
  is "the input begins late, $with" "exit 0, $sum" "$({ sleep 2; cat $D/dump; } | stored 'cat >/dev/shm/dump')"
  is "the input comes back, $with" "$({ cat $D/dump; echo 'exit 0'; } | md5sum)" "$(run cat <$D/dump | md5sum)"
  is "most of the input stays unread, $with" 'exit 0' "$(run true <$D/dump)"
  is "no input, an error and a code, $with" 'exit 7 oops.*' "$(run sh -c 'cat; echo oops >&2; exit 7' </dev/null) $(head -n 1 $D/errors)"
  is "a missing program, $with" 'exit 1 .*nowhere.*' "$(run nowhere <$D/dump) $(cat $D/errors)"
done

# The command fills all buffers and ends, long before anybody reads.
k exec -i shell -- sh -c 'timeout 3 tee /dev/shm/written </dev/zero; touch /dev/shm/done' </dev/null 2>/dev/null |
  { within 60 k exec shell -- test -e /dev/shm/done; sleep 4; wc -c >$D/read; }
is "output that is lost to a late reader" 0 $(($(k exec shell -- sh -c 'wc -c </dev/shm/written; rm /dev/shm/written') > $(cat $D/read)))

look='id -u; pwd; echo $WORD; grep -E "CapBnd|NoNewPrivs|Seccomp:" /proc/self/status'
is "the user, the rights and the variables" "$(k exec shell -- sh -c "$look"; echo 'exit 0')" "$(run sh -c "$look" </dev/null)"

# Over SPDY, kubectl takes a connection that closes without a status for a success.
export KUBECTL_REMOTE_COMMAND_WEBSOCKETS=true
mkfifo $D/input; exec 3<>$D/input
run sh -c 'cat >/dev/shm/cut; touch /dev/shm/ended' <$D/input >$D/cut 3>&- &
within 30 k exec shell -- test -e /dev/shm/cut || broken "the command does not start"
lab stop $L 1 KILL; wait $!; lab start $L 1 3>&-
is "skiff is killed" 'exit 1' "$(cat $D/cut)"
is "the command of a killed skiff ends" yes "$(works k exec shell -- test -e /dev/shm/ended)"
is "pipes that are left" '' "$(ls /run/skiff-"$(host_id 1)"/exec)"
tally
