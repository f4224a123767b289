#!/usr/bin/env bash
# After a Plan has taken the token out of a server's unit, other users do not find it in the copy that is kept for a rollback.
. "$CHECKS/lib.sh"; . "$CHECKS/install/machine.bash"; here=$CHECKS/install; . "$CHECKS/install/release.bash"
cases systemd <<'END'
booted; new=v9.0.0+skiff9.0.0; token=sesame-for-all; httpd -p 127.0.0.1:8080 -h /site; version v1
export SKIFF_INSTALL_URL=http://127.0.0.1:8080 SKIFF_INSTALL_PUBLIC_KEY=/site/key.pem SKIFF_INSTALL_SCRIPT=/site/$new/install.sh
plan() (unset SKIFF_INSTALL_SCRIPT; set -a; . /etc/skiff/skiff.env; "$SKIFF_UPGRADE_COMMAND" install $new)

install_version v1 server --disable-agent --write-kubeconfig /root/kc --token $token >/dev/null && mark || exit
sed -i /SKIFF_TOKEN/d /etc/skiff/skiff.env; sed -i "/^ExecStart/s/\$/ --token $token/" /etc/systemd/system/skiff.service
systemctl restart skiff; marked || exit
plan >/dev/null || exit
echo guest:x:1000:1000::/:/bin/sh >>/etc/passwd; su guest -c true || exit
is "files in which another user finds the token" none "$(su guest -c "grep -rlsF $token /etc /usr/local/bin" | grep . || echo none)"
END
