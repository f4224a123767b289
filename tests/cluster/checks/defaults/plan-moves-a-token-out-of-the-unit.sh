#!/usr/bin/env bash
# 0.5 wrote --token into the unit and the upgrade command. A Plan moves it where only root reads it, and keeps the rest of the unit.
# An agent then forgets it also in the files that are kept for a rollback, and starts again after that rollback.
. "$CHECKS/lib.sh"; . "$CHECKS/install/machine.bash"; here=$CHECKS/install; . "$CHECKS/install/release.bash"

cases systemd <<'END'
booted; new=v9.0.0+skiff9.0.0; token=sesame-for-all; httpd -p 127.0.0.1:8080 -h /site; version v1
export SKIFF_INSTALL_URL=http://127.0.0.1:8080 SKIFF_INSTALL_PUBLIC_KEY=/site/key.pem SKIFF_INSTALL_SCRIPT=/site/$new/install.sh
as_of_0_5() {
  sed -i /SKIFF_TOKEN/d /etc/skiff/$1.env; sed -i "/^ExecStart/s/\$/ --token $token/; s/^RestartSec.*/RestartSec=7s/" /etc/systemd/system/$1.service
  sed -i "\$s/\$/ '--token' '$token'/" /etc/skiff/$1.upgrade; sed -i 's/uninstall "/uninstall --yes "/' /usr/local/bin/skiff-uninstall.sh
}
plan() (unset SKIFF_INSTALL_SCRIPT; set -a; . /etc/skiff/$1.env; "$SKIFF_UPGRADE_COMMAND" install $new)
with_token() { grep -rlF $token "$@" | sort | xargs; }

install_version v1 server --disable-agent --write-kubeconfig /root/kc --token $token && mark || exit
as_of_0_5 skiff; systemctl restart skiff; marked || exit
is "the Plan" "0 .*" "$(said plan skiff)"
is "a server's files with the token" /etc/skiff/skiff.env "$(with_token /etc)"
is "its arguments" '' "$(tr '\0' ' ' </proc/$(cat /run/skiff.service.main)/cmdline | grep -F $token)"
is "the edit of its unit" RestartSec=7s "$(grep RestartSec /etc/systemd/system/skiff.service)"
is "its data" configmap/mine "$(marked)"
is "the uninstaller's consent" '' "$(grep -e --yes /usr/local/bin/skiff-uninstall.sh)"
skiff uninstall --yes >/dev/null

mkdir /other; /new/skiff server --disable-agent --data-dir /other/data --node-name hub --write-kubeconfig /root/kc --token $token >/other/log 2>&1 &
soon k get serviceaccount default || exit
# This machine has no container runtime, so the agent joins but does not get Ready.
export SKIFF_INSTALL_SKIP_CHECK=true SKIFF_INSTALL_WAIT_SECS=1
install_version v1 agent --server https://198.18.0.1:6443 --token $token >/dev/null 2>&1
soon test -s /var/lib/skiff/agent/joined.json || exit
systemctl stop skiff-agent; as_of_0_5 skiff-agent; sed -i 's/WAIT_SECS=1 /WAIT_SECS=20 /' /etc/skiff/skiff-agent.upgrade
is "a Plan that fails" "1 .*rolled back to skiff v1.*" "$(said plan skiff-agent)"
is "an agent's files with the token" '' "$(with_token /etc /var/lib /usr/local/bin)"
cp /var/lib/skiff/agent/joined.json /tmp/joined; systemctl restart skiff-agent
renewed() { ! cmp -s /var/lib/skiff/agent/joined.json /tmp/joined; }
is "the agent after the rollback" 0 "$(soon renewed; echo $?)"
END
