#!/usr/bin/env bash
# A configuration file and a token file have secrets, and the mode that an editor gives them. Once the server runs, other users cannot read
# them. A drop-in without a secret keeps its mode.
. "$CHECKS/lib.sh"
mkdir $D/config.yaml.d
echo 'etcd-s3-secret-key: hush' >$D/config.yaml; echo "agent-token-file: $D/token" >$D/config.yaml.d/agents.yaml; echo $AGENT_TOKEN >$D/token
lab up $L 1 --disable-agent --config $D/config.yaml || broken "no cluster"
is "the modes" '640 640 644' "$(stat -c %a $D/config.yaml $D/token $D/config.yaml.d/agents.yaml | xargs)"
tally
