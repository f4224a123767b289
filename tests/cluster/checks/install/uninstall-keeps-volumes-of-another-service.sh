#!/usr/bin/env bash
# An agent's volumes lie at its server's path, /var/lib/skiff/storage, whatever its own data directory is.
. "$CHECKS/lib.sh"
. "$here/machine.bash"
cases systemd <<'END'
booted; version v1; V=/var/lib/skiff/storage/pvc-01234567-89ab-cdef-0123-456789abcdef_a_b
SKIFF_INSTALL_NAME=edge SKIFF_INSTALL_SKIP_START=true install_version v1 agent --server https://198.18.0.1:7443 --token x --data-dir /srv/edge || exit
put $V/a
install_version v1 server --disable-agent --write-kubeconfig /root/kc && mark || exit
said skiff uninstall --yes
is "the agent's volume, which is older than the server" mine "$(cat $V/a)"
END
