#!/usr/bin/env bash
# Earlier installers left no unit in an image, so the service runs in the background. An upgrade hands it to systemd, and a
# rollback takes it back.
. "$CHECKS/lib.sh"; . "$here/machine.bash"
cases systemd <<'END'
version v1; version v2
install_version v1 server --disable-agent --write-kubeconfig /root/kc && mark || exit
rm /etc/systemd/system/skiff.service /etc/systemd/system/*.wants/skiff.service; booted

state() { echo "$(skiff --version) $(marked) $(files /run/skiff.service.main) $(grep -l '^/new/skiff' /proc/[0-9]*/cmdline 2>/dev/null | wc -l)"; }
is "the upgrade" "0 .* skiff v2 configmap/mine /run/skiff.service.main 1" "$(said skiff upgrade /new/v2) $(state)"
is "the rollback" "0 .* skiff v1 configmap/mine  1" "$(said skiff rollback) $(state)"
END
