#!/usr/bin/env bash
# The server is lost after a rotation of the CAs, and its only snapshot is from before. The log of an agent names the file that
# keeps it from trusting the earlier CA, and without that file it joins the restored server.
. "$CHECKS/lib.sh"
answers() { k get --raw /api/v1/nodes/n2/proxy/healthz; }
start_server() { lab start $L 1; within 60 k get --raw /readyz || broken "n1 does not start"; }
restart_both() { lab stop $L 1; start_server; lab stop $L 2; lab start $L 2; within 60 answers || broken "n2 does not reconnect"; }
up 1 --disable-agent; lab hosts $L 2
lab start $L 2 agent --server $API --token "$(skiff token -d $D/1)"; within 60 answers || broken "n2 does not join"
on 1 skiff snapshot save && cp $D/1/server/snapshots/on-demand-* $D/before.gz || broken
on 1 skiff certificate rotate-ca || broken; restart_both
on 1 skiff certificate rotate-ca --finish || broken; restart_both
lab stop $L 1; rm -rf $D/1/server
on 1 skiff snapshot restore $D/before.gz -d $D/1 --token $TOKEN || broken; start_server
within 90 grep -q "delete agent/server-ca.crt" $D/2.log || wrong "the log names no way back: $(tail -n 1 $D/2.log)"
lab stop $L 2; rm $D/2/agent/server-ca.crt; lab start $L 2 agent --server $API --token "$(skiff token -d $D/1)"
within 30 answers && right "n2 has joined the restored server"
wrong "n2 stays out: $(grep -a 'saved join response' $D/2.log | tail -n 1 | cut -c1-250)"
