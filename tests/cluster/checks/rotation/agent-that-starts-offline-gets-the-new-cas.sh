#!/usr/bin/env bash
# An agent is restarted for a rotation of the CAs while its link is down for a moment. It gets the new CAs once the link is back,
# and so it stays in the cluster after the rotation is finished.
. "$CHECKS/lib.sh"
restart_server() { lab stop $L 1; lab start $L 1; within 60 k get --raw /readyz || broken "n1 does not start"; }
answers() { k get --raw /api/v1/nodes/n2/proxy/healthz; }
up 2; within 30 test -e $D/2/agent/offline-copy || broken "no offline copy"
on 1 skiff certificate rotate-ca || broken; restart_server
lab stop $L 2; on 2 ip route add blackhole 198.18.0.1; lab start $L 2
within 30 grep -q 'saved join response' $D/2.log || broken "n2 does not start offline"
on 2 ip route del blackhole 198.18.0.1; within 60 answers || broken "n2 does not reconnect"
within 20 cmp $D/1/server/tls/server-ca.crt $D/2/agent/server-ca.crt
answer=$(on 1 skiff certificate rotate-ca --finish 2>&1) || { [[ $answer = *n2* ]] && right "--finish names the agent: $answer"; broken "$answer"; }
restart_server; lab stop $L 2; lab start $L 2
within 30 answers && right "n2 is connected after the rotation"
wrong "n2 is locked out: $(grep -a 'saved join response' $D/2.log | tail -n 1 | cut -c1-250)"
