#!/usr/bin/env bash
# An upgrade after which another cluster would answer is refused or rolled back, and fails.
. "$CHECKS/lib.sh"; . "$here/machine.bash"
cases systemd <<'END'
booted; flags='server --disable-agent --write-kubeconfig /root/kc'
version v1; version v2; version stray 'export SKIFF_DATA_DIR=/empty'
SKIFF_DATA_DIR=/disk install_version v1 $flags && mark || exit
pid=$(cat /run/skiff.service.main)

is "flags without the data directory" "1 .*has its data in /disk.*" "$(said install_version v1 $flags --tls-san x)"
echo 'tls-san: [x]' >/etc/my.yaml
is "a configuration file without it" "1 .*has its data in /disk.*" "$(said install_version v1 $flags --config /etc/my.yaml)"
is "another version and directory" "1 .*has its data in /disk.*" "$(said install_version v2 $flags --data-dir /other)"
cp /etc/skiff/skiff.env /tmp/env; sed -i s,/disk,/dsik, /etc/skiff/skiff.env
is "a setting mistyped since the start" "1 .*would start in /dsik.*" "$(said skiff upgrade /new/v2)"
cp /tmp/env /etc/skiff/skiff.env
mkdir /etc/systemd/system/skiff.service.d; printf '[Service]\nExecStart=\nExecStart=/opt/skiff server\n' >/etc/systemd/system/skiff.service.d/a.conf
is "a drop-in with another binary" "1 .*a.conf starts /opt/skiff.*" "$(said skiff upgrade /new/v2)"
rm -r /etc/systemd/system/skiff.service.d
is "refusals change nothing" "skiff v1 $pid 0 " "$(skiff --version) $(cat /run/skiff.service.main) $(grep -c tls-san /etc/systemd/system/skiff.service) $(files /usr/local/bin/.skiff)"

is "a version that starts elsewhere" "1 .*started in /empty.*rolled back to skiff v1, which is ready.*" "$(said skiff upgrade /new/stray)"
is "the cluster after the rollback" configmap/mine "$(marked)"
is "a good version" "0 .*skiff v2 configmap/mine" "$(said skiff upgrade /new/v2) $(skiff --version) $(marked)"

is "a directory that is asked for" "0 .*" "$(said install_version v2 $flags --data-dir /other)"
is "the way back from it" "0 .* configmap/mine" "$(said skiff rollback) $(marked)"
install_version v2 && systemctl stop skiff || exit
cp -a /disk /copy; install_version v2 $flags -d /copy && marked && k create configmap later || exit
is "a rollback to a stale copy" "1 .*an older copy of /copy.* configmap/later" "$(said skiff rollback) $(k get configmap later -o name)"
is "its remedy" "0 .* skiff v1 configmap/later" "$(said skiff upgrade /usr/local/bin/.skiff/previous/skiff) $(skiff --version) $(k get configmap later -o name)"
is "a change that is allowed" "0 .*" "$(SKIFF_INSTALL_CHANGE_CLUSTER=true said skiff upgrade /new/stray)"
END
