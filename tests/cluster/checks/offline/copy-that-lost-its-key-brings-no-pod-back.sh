#!/usr/bin/env bash
# A pod is deleted while the agent runs without its --offline-key-file. It stays deleted when the agent later boots with the key and without a server.
. "$CHECKS/lib.sh"
. $CHECKS/offline/agent.bash
up 2; openssl rand -hex 16 >$D/key
lab stop $L 2; lab start $L 2 agent --server $API --token $TOKEN --offline-key-file $D/key
counted old; sleep 3; lab stop $L 2
mv $D/key $D/key.away; lab start $L 2; counted new
k delete pod old --grace-period 1 --timeout 30s >/dev/null || broken "the pod is not deleted"; sleep 2
lab stop $L 1; power_off 2; lab hosts $L 2; mv $D/key.away $D/key; lab start $L 2
within 20 "[ \$(starts old) -gt 1 ]" && wrong "the deleted pod has started again; the current one has started $(($(starts new) - 1)) times"
alive 2 || broken "the agent does not run"
right "the deleted pod does not start"
