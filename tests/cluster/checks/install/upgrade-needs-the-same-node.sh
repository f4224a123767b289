#!/usr/bin/env bash
# An agent is upgraded only if it is the same node of the same cluster afterwards, and uninstalls without a trace in its directory.
. "$CHECKS/lib.sh"; . "$here/machine.bash"
cases systemd <<'END'
booted
for port in 6443 7443; do
  /new/skiff server --disable-agent --data-dir /server-$port --https-listen-port $port --node-name server --agent-token agents-of-$port-only >/var/log/$port 2>&1 &
  soon grep -q 'server is ready' /var/log/$port || exit
done
# The machine has no container runtime, so the node counts as ready once it has joined. It would forget a server token then.
joins='rm -f /disk/agent/joined.json; mkdir -p /disk/agent/kubelet; (until [ -e /disk/agent/joined.json ]; do sleep 0.2; done; touch $SKIFF_READY_FILE) & :'
other="export SKIFF_URL=https://198.18.0.1:7443 SKIFF_TOKEN=$(cat /server-7443/server/agent-token)"
version v1 "$joins"; version v2 "$joins"; version renamed "export SKIFF_NODE_NAME=n2; $joins"; version moved "$other; $joins"
export SKIFF_INSTALL_SKIP_CHECK=true
SKIFF_URL=https://198.18.0.1:6443 SKIFF_TOKEN=$(cat /server-6443/server/agent-token) SKIFF_DATA_DIR=/disk \
  install_version v1 agent --container-runtime-endpoint /run/none.sock || exit

is "another name" "1 .*as the node n2, not as n1.*rolled back to skiff v1, which is ready.*" "$(said skiff upgrade /new/renamed)"
is "another cluster" "1 .*joined another cluster.*rolled back to skiff v1, which is ready.*" "$(said skiff upgrade /new/moved)"
is "the cluster after the rollback" same "$(cmp /disk/agent/server-ca.crt /server-6443/server/tls/server-ca.crt && echo same)"
is "the same node" "0 .* skiff v2" "$(said skiff upgrade /new/v2) $(skiff --version)"
skiff uninstall --yes
is "after the uninstaller" none "$(files /disk)none"
END
