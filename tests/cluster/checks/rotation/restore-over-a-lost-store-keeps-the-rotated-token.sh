#!/usr/bin/env bash
# The store is lost after both join tokens have changed, and an older snapshot is restored in place. The retired tokens stay retired,
# although the configuration names them.
. "$CHECKS/lib.sh"
up 1 --disable-agent
# start OLD NEW: starts the server with another --agent-token.
start() { sed -i "s/$1/$2/" $D/1.args; lab start $L 1; within 60 k get --raw /readyz || broken "n1 does not start"; }
on 1 skiff snapshot save || broken
lab stop $L 1; start $AGENT_TOKEN new-agent-token
within 30 test -s $D/1/server/retired-tokens || wrong "the retired agent token is not listed"
on 1 skiff token rotate --new-token new-token-new-token || broken
within 10 "skiff token -d $D/1 | grep -q :new-token" || broken "the token is not saved"
lab stop $L 1; mv $D/1/server/db $D/db.lost
on 1 skiff snapshot restore $D/1/server/snapshots/on-demand-* -d $D/1 --token $TOKEN || broken
start new-agent-token $AGENT_TOKEN
is "the retired token" 401 "$(join a $TOKEN)"; is "the new token" 200 "$(join b new-token-new-token)"
is "the retired agent token" 401 "$(join c $AGENT_TOKEN)"; is "the new agent token" 200 "$(join d new-agent-token)"
tally
