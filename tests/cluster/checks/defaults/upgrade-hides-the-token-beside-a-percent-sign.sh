#!/usr/bin/env bash
# A Plan takes the token out of a unit of 0.5 also if another flag has a percent sign, which the installer has written as %%.
. "$CHECKS/lib.sh"; . "$CHECKS/install/machine.bash"; here=$CHECKS/install; . "$CHECKS/install/release.bash"
cases systemd <<'END'
booted; new=v9.0.0+skiff9.0.0; token=sesame-for-all; httpd -p 127.0.0.1:8080 -h /site; version v1
export SKIFF_INSTALL_URL=http://127.0.0.1:8080 SKIFF_INSTALL_PUBLIC_KEY=/site/key.pem SKIFF_INSTALL_SCRIPT=/site/$new/install.sh
unit=/etc/systemd/system/skiff.service
# systemd reads %% as %.
sed -i 's/values ExecStart | tail -n 1/& | sed s,%%,%,g/' /usr/bin/systemctl
plan() (unset SKIFF_INSTALL_SCRIPT; set -a; . /etc/skiff/skiff.env; "$SKIFF_UPGRADE_COMMAND" install $new)

install_version v1 server --disable-agent --write-kubeconfig /root/kc --kubelet-arg 'eviction-hard=nodefs.available<5%' --token $token && mark || exit
sed -i /SKIFF_TOKEN/d /etc/skiff/skiff.env; sed -i "/^ExecStart/s/\$/ --token $token/" $unit; sed -i "\$s/\$/ '--token' '$token'/" /etc/skiff/skiff.upgrade
systemctl restart skiff; marked || exit
is "the Plan" "0 .*" "$(said plan)"
is "the token in the unit" 0 "$(grep -cF $token $unit)"
is "the token among the arguments" 0 "$(tr '\0' ' ' </proc/$(cat /run/skiff.service.main)/cmdline | grep -cF $token)"
END
