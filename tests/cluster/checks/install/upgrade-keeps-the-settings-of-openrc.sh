#!/usr/bin/env bash
# Under OpenRC, an upgrade and a repeated installation keep the edits of the scripts, and the uninstaller follows them.
. "$CHECKS/lib.sh"; . "$here/machine.bash"
cases openrc <<'END'
flags='server --disable-agent --write-kubeconfig /root/kc'; version v1; version v2
SKIFF_INSTALL_SKIP_START=true install_version v1 $flags || exit
is "enabled without a start" /etc/init.d/skiff "$(readlink /etc/runlevels/default/skiff)"
printf 'export SKIFF_DATA_DIR=/disk\nrc_need=nfsmount\n' >>/etc/init.d/skiff; sed -i '2a ulimit -c 0' /etc/skiff/skiff.run
rc-service skiff start && mark || exit

state() { echo "$(marked) $(grep -c ^rc_need /etc/init.d/skiff) $(grep -c ^ulimit /etc/skiff/skiff.run)"; }
is "an upgrade" "0 .* configmap/mine 1 1" "$(said skiff upgrade /new/v2) $(state)"
is "new flags" "0 .* configmap/mine 1 1 1" "$(said install_version v2 $flags --tls-san x) $(state) $(grep -c tls-san /etc/skiff/skiff.run)"

put /var/lib/skiff/server/token; skiff uninstall --yes
is "the uninstaller" /var/lib/skiff/server/token "$(files /disk /var/lib/skiff /etc/init.d /etc/skiff /root/kc)"
END
