#!/usr/bin/env bash
# A Plan upgrades a machine whose ExecStart has words that only systemd expands: a variable that is not set, or a specifier such as %H.
# The service runs with them, so the check of the release must not take them for wrong arguments.
. "$CHECKS/lib.sh"; . "$here/machine.bash"; . "$here/release.bash"

cases systemd <<'END'
booted; new=v9.0.0+skiff9.0.0; unit=/etc/systemd/system/skiff.service
sed -i 's/values ExecStart | tail -n 1/& | sed s,%H,n1,/' /usr/bin/systemctl
httpd -p 127.0.0.1:8080 -h /site; version v1
SKIFF_INSTALL_URL=http://127.0.0.1:8080 SKIFF_INSTALL_PUBLIC_KEY=/site/key.pem SKIFF_INSTALL_SCRIPT=/site/$new/install.sh \
  install_version v1 server --disable-agent --write-kubeconfig /root/kc && mark || exit
# As the node runs it: with the variables of the service.
step() (set -a; . /etc/skiff/skiff.env; "${SKIFF_UPGRADE_COMMAND:?is not set}" $1 $new)
step download || exit

cp $unit /tmp/unit
for words in '$EXTRA_ARGS' '--tls-san %H'; do
  sed "/^ExecStart=/s/\$/ $words/" /tmp/unit >$unit; systemctl restart skiff; marked || exit
  is "a download with $words" "0 .*" "$(said step download)"
done
END
