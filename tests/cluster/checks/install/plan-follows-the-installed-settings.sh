#!/usr/bin/env bash
# A Plan checks a release with the flags that the service has now, not with those of its first installation.
# A machine keeps its source of releases when `skiff install` gives it new flags.
. "$CHECKS/lib.sh"; . "$here/machine.bash"; . "$here/release.bash"

cases systemd <<'END'
booted; new=v9.0.0+skiff9.0.0; flags='server --disable-agent --write-kubeconfig /root/kc'; unit=/etc/systemd/system/skiff.service
httpd -p 127.0.0.1:8080 -h /site; version v1
mkdir /etc/old; echo 'tls-san: [x]' >/etc/old/config.yaml
SKIFF_INSTALL_URL=http://127.0.0.1:8080 SKIFF_INSTALL_PUBLIC_KEY=/site/key.pem SKIFF_INSTALL_SCRIPT=/site/$new/install.sh \
  install_version v1 $flags --config /etc/old/config.yaml && mark || exit
# As the node runs it: with the variables of the service.
step() (set -a; . /etc/skiff/skiff.env; "${SKIFF_UPGRADE_COMMAND:?is not set}" $1 $new)
step download || exit

mv /etc/old /etc/new; sed -i s,/etc/old/,/etc/new/, $unit; systemctl restart skiff; marked || exit
is "a download after an edit of ExecStart" "0 .*" "$(said step download)"
skiff install || exit
is "a download after skiff install has kept that edit" "0 .*" "$(said step download)"
skiff install $flags --tls-san y || exit
is "an installation after new flags" "0 .* skiff v9.*" "$(said step install) $(skiff --version)"
END
