#!/usr/bin/env bash
# A command that ends without reading its input keeps its output and its exit code, on a server and through the tunnel to an agent.
# On a server, a client that dies behind unread input leaves no full connection behind.
. "$CHECKS/lib.sh"
. "$here/runtime.bash"
# With containerd's shim, containerd itself waits for ever to write the rest of the input.
use_own_shim
up 2; pod p1 '' 'nodeName: n1'; pod p2 '' 'nodeName: n2'; running pod/p1 pod/p2
for name in p1 p2; do
  for websockets in true false; do
    unread() { KUBECTL_REMOTE_COMMAND_WEBSOCKETS=$websockets on 1 timeout $((20 * SLOWDOWN)) "${KUBECTL:-kubectl}" exec -i $name -- sh -c 'sleep 1; echo last; exit 3' </dev/zero 2>$D/errors; echo $?; }
    is "$name, WebSocket $websockets" "(last 3 ?){3}" "$(for _ in 1 2 3; do unread; done | xargs)"
  done
done

stuck() { on 1 ss -Htnp state established | awk '$1 + $2 > 100000' | grep -F "pid=$(pid),"; }
on 1 timeout -s KILL 8 "${KUBECTL:-kubectl}" exec -i p1 -- sleep 1d </dev/zero &
within 8 stuck || broken "the input is not stuck"
wait
is "skiff's buffers after a killed client" yes "$(within 90 '! stuck' && echo yes)"
tally
