#!/usr/bin/env bash
# A client of `kubectl exec -i` is killed while a command on an agent does not read its input. The agent keeps no socket for it.
. "$CHECKS/lib.sh"
up 2
pod deaf '' 'nodeName: n2'; running pod/deaf
stuck() { on 2 ss -Htnp | grep "pid=$(pid 2)," | awk '$2 + $3 > 20000' | wc -l; }

head -c 200M /dev/zero | on 1 timeout -s KILL $((15 * SLOWDOWN)) kubectl --kubeconfig $D/kc exec -i deaf -- sleep 1000
[ $(stuck) -gt 0 ] || broken "the input has not piled up"
within 100 '[ $(stuck) = 0 ]'
is "sockets with waiting input" 0 "$(stuck)"
is "the next command" alive "$(k exec deaf -- echo alive)"
tally
