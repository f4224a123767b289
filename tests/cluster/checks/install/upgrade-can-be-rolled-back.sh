#!/usr/bin/env bash
# The previous binary and settings come back after a copied unit, flags that cannot start, a lost terminal and a kill.
. "$CHECKS/lib.sh"; . "$here/machine.bash"
mkdir -p $D/root/etc/systemd/system; cp "$CHECKS/../../../systemd/skiff.service" $D/root/etc/systemd/system
cases systemd <<'END'
booted; flags='server --disable-agent --write-kubeconfig /root/kc'; unit=/etc/systemd/system/skiff.service
version v1; version v2; version broken 'touch /tmp/started; exit 1'; version worse 'exit 1'
mkdir /opt; cp /new/v1 /opt/skiff; sed -i "s,^ExecStart=.*,ExecStart=/opt/skiff $flags," $unit; cp $unit /tmp/unit
systemctl start skiff && mark || exit
state() { echo "$(/opt/skiff --version) $(marked)"; }
briefly() { SKIFF_INSTALL_WAIT_SECS=8 "$@"; }   # for a start that cannot succeed

is "a copied unit" "1 .*rolled back.* skiff v1 configmap/mine" "$(briefly said /opt/skiff upgrade /new/broken) $(state)"
is "a copied unit, by hand" "0 .* 0 .* skiff v1 configmap/mine" "$(said /opt/skiff upgrade /new/v2) $(said /opt/skiff rollback) $(state)"
/opt/skiff rollback || exit

is "flags that cannot start" "1 .*rolled back.* skiff v2 configmap/mine" "$(briefly said install_version v2 $flags --bind-address 192.0.2.9) $(state)"
SKIFF_INSTALL_SKIP_CHECK=true briefly install_version v2 $flags --no-such-flag
is "the unit after them" "1 same skiff v2 configmap/mine" "$? $(cmp $unit /tmp/unit && echo same) $(state)"
install_version v2 $flags --tls-san x || exit
is "new flags keep the previous version" "skiff v1" "$(/opt/.skiff/previous/skiff --version)"

# interrupted SIGNAL: sends it to the process group of an upgrade, as a terminal does, once the new version has failed.
interrupted() { rm -f /tmp/started; SKIFF_INSTALL_WAIT_SECS=8 setsid /opt/skiff upgrade /new/broken & soon test -e /tmp/started && kill -$1 -$!; wait $!; }
interrupted HUP
is "a lost terminal" "1 skiff v2 configmap/mine" "$? $(state)"
interrupted KILL
is "a kill, then another upgrade" "1 .*rolled back to skiff v2.* skiff v2 configmap/mine" "$(briefly said /opt/skiff upgrade /new/worse) $(state)"

# The installer runs this program right after it has replaced the binary.
printf '#!/bin/sh\nkill -KILL $PPID\n' >/bin/restorecon; chmod +x /bin/restorecon
/opt/skiff upgrade /new/v1; rm /bin/restorecon
is "a kill between two files" "skiff v1 0 .* skiff v2 configmap/mine" "$(/opt/skiff --version) $(said /opt/skiff rollback) $(state)"
END
