#!/usr/bin/env bash
# systemd's own systemctl finds the unit in an image enabled, and gone after the uninstaller. Without an init system, the
# installer says that nothing will start skiff.
. "$CHECKS/lib.sh"; . "$here/machine.bash"
command -v systemctl >/dev/null || skipped "systemctl is missing"
state() { systemctl --root $D/root is-enabled skiff.service 2>/dev/null; }
install='version v1; SKIFF_INSTALL_SKIP_START=true install_version v1 server'

is "no init system" ".*nothing will start skiff.*" "$(machine <<<"$install; skiff uninstall --yes")"
machine systemd <<<"SKIFF_INSTALL_SKIP_ENABLE=true; export SKIFF_INSTALL_SKIP_ENABLE; $install"
is "not to be enabled" disabled "$(state)"
machine <<<"echo '# mine' >>/etc/systemd/system/skiff.service; $install --tls-san x"
is "an image" "enabled 2" "$(state) $(grep -cE '^# mine|tls-san x' $D/root/etc/systemd/system/skiff.service)"
machine <<<'skiff uninstall --yes'
is "after the uninstaller" "" "$(find $D/root/etc -name 'skiff*')"
tally
