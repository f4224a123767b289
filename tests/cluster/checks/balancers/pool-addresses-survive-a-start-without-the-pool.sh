#!/usr/bin/env bash
# A server starts once without --servicelb-pool and then with it again. Each Service has the address that it had before,
# and `skiff status` names the missing pool meanwhile.
. "$CHECKS/lib.sh"
pool=198.18.0.200-198.18.0.209
up 1 --servicelb-pool $pool
address() { field "svc/$1" '.status.loadBalancer.ingress[*].ip'; }
addresses() { echo "shop=$(address shop) admin=$(address admin)"; }
for name in old shop admin; do
  k create service loadbalancer $name --tcp 8080 >/dev/null; within 20 "address $name | grep ." || broken "$name gets no address"; sleep 1
done
k delete service old >/dev/null; before=$(addresses)
restart() { lab stop $L 1; lab start $L 1 server --write-kubeconfig $D/kc --token $TOKEN --agent-token $AGENT_TOKEN "$@"; }

# A server that refuses to start without the flag is right too.
restart; within 10 k get --raw /readyz && sleep 4; without=$(addresses)
says_so() { on 1 skiff status --data-dir $D/1 | grep 'servicelb-pool lacks'; }
! alive || within 30 says_so || wrong "the status does not name the missing pool"
restart --servicelb-pool $pool; within 30 k get --raw /readyz || broken "the server does not start"
within 30 '! says_so' || wrong "the status still names a missing pool"
sleep 4; [ "$(addresses)" = "$before" ]; verdict $? "before: $before; without the flag: $without; with it again: $(addresses)"
