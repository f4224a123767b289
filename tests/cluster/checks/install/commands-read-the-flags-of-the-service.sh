#!/usr/bin/env bash
# Administrative commands find the installed server by the flags and variables of its service, unless they are given another server.
. "$CHECKS/lib.sh"; . "$here/machine.bash"
cases systemd <<'END'
booted; version v1
SKIFF_DATA_DIR=/disk install_version v1 server --disable-agent --write-kubeconfig /root/kc --snapshot-dir /kept && mark || exit

is "a snapshot" "0 saved /kept/on-demand-.*" "$(said skiff snapshot save)"
is "the list" "0 .*on-demand-.*" "$(said skiff snapshot list)"
is "the token" "0 $(cat /disk/server/token)" "$(said skiff token)"
is "the list of another data directory" 0 "$(skiff snapshot list --data-dir /other | grep -c on-demand)"
is "a snapshot of another data directory" "1 .*/other.*" "$(SKIFF_DATA_DIR=/other said skiff snapshot save)"
END
