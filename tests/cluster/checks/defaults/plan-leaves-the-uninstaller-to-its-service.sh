#!/usr/bin/env bash
# skiff-uninstall.sh belongs to the service that was installed last, also after a Plan has moved a token out of another service's unit.
. "$CHECKS/lib.sh"; . "$CHECKS/install/machine.bash"; here=$CHECKS/install; . "$CHECKS/install/release.bash"
cases systemd <<'END'
booted; new=v9.0.0+skiff9.0.0; token=sesame-for-all; httpd -p 127.0.0.1:8080 -h /site; version v1
export SKIFF_INSTALL_URL=http://127.0.0.1:8080 SKIFF_INSTALL_PUBLIC_KEY=/site/key.pem SKIFF_INSTALL_SCRIPT=/site/$new/install.sh
plan() (unset SKIFF_INSTALL_SCRIPT; set -a; . /etc/skiff/skiff.env; "$SKIFF_UPGRADE_COMMAND" install $new)

install_version v1 server --disable-agent --write-kubeconfig /root/kc --token $token >/dev/null && mark || exit
SKIFF_INSTALL_NAME=trial install_version v1 server --disable-agent --data-dir /srv/trial --https-listen-port 7443 --write-kubeconfig /root/kc2 >/dev/null || exit
sed -i /SKIFF_TOKEN/d /etc/skiff/skiff.env; sed -i "/^ExecStart/s/\$/ --token $token/" /etc/systemd/system/skiff.service
systemctl restart skiff; marked || exit
plan >/dev/null || exit
skiff-uninstall.sh --yes
is "the clusters that are left" /var/lib/skiff/server/token "$(files /var/lib/skiff/server/token /srv/trial/server/token)"
END
