#!/usr/bin/env bash
# `skiff killall` and `skiff uninstall` leave the user's files, mounts, processes and links alone, however close to skiff's
# they are, and leave no key behind a link.
. "$CHECKS/lib.sh"; . "$here/machine.bash"
mkdir -p $D/root/{old-data,new}; tar -xf "$CHECKS/../../compat/347c822b/data.tar.xz" -C $D/root/old-data
# BusyBox cannot run under another name.
cp /bin/dash $D/root/new/sh
for library in $(ldd /bin/dash | grep -o '/[^ ]*'); do install -D $library $D/root$library; done
cases systemd <<'END'
booted; flags='server --disable-agent --write-kubeconfig /root/kc'; version v1
older='/disk/agent/bin/tool /disk/crashes/report /disk/photos/a /disk/server/snapshots/zoo.jpg /disk/server/tls/site.pem /disk/storage/pvc-01234567-89ab-k3s/a'
put $older; ln -s /disk /var/lib/skiff
install_version v1 $flags && mark || exit

later='/disk/server/notes /etc/skiff/backup.key /var/log/pods/a_b_c/0.log /var/log/skiff.log.1-notes'; put $later
mounts='/disk/agent/containerd /disk/agent/nas /disk/agent2 /run/skiff-mine'
for dir in $mounts; do mkdir -p $dir; mount -t tmpfs mine $dir; done
mkdir -p /disk/agent/kubelet/pods/1/volumes/a; mount -t tmpfs pod /disk/agent/kubelet/pods/1/volumes/a
printf '#!/bin/sh\nsleep 300; :\n' >/tmp/idle
sh -c 'exec -a containerd /new/sh /tmp/idle --root /var/lib/skiff/agent/mine' & mine=$!
sh -c 'exec -a containerd /new/sh /tmp/idle --config /run/skiff/containerd/config.toml' & own=$!
soon grep -q ^containerd /proc/$own/cmdline && soon grep -q ^containerd /proc/$mine/cmdline || exit

ip link add skiff0a type bridge; ip link add skiff0 type bridge

skiff killall
is mounts "$mounts" "$(awk '$1 == "mine" || $1 == "pod" { print $2 }' /proc/mounts | xargs)"
is processes "1 0" "$(grep -c containerd /proc/$mine/cmdline) $(cat /proc/$own/cmdline | grep -c containerd)"
is interfaces skiff0a "$(grep -o 'skiff[0-9a-z]*' /proc/net/dev)"
echo 'node-name: n1' >/etc/skiff/config.yaml; skiff uninstall --yes
is "files behind a link" "$(echo $older $later | tr ' ' '\n' | sort | xargs)" "$(files /disk /etc/skiff /var/log/pods /var/log/skiff* /root/kc)"

older='/ssd/manifests/notes.txt /ssd/snapshots/zoo.jpg /ssd/tls/site.pem'
put $older; rm /var/lib/skiff; mkdir /var/lib/skiff; ln -s /ssd /var/lib/skiff/server
install_version v1 $flags && mark && skiff uninstall --yes || exit
is "files behind a link at server" "$older" "$(files /ssd)"

put /root/kc /srv/server/db/mine /srv/server/token
SKIFF_INSTALL_SKIP_START=true install_version v1 $flags && echo 'data-dir: /srv' >/etc/skiff/config.yaml && skiff uninstall --yes || exit
is "where skiff has never run" "/root/kc /srv/server/db/mine /srv/server/token" "$(files /srv /root/kc)"

older='/big/server/snapshots/old /big/storage/pvc-01234567-89ab-k3s/a'
rm -f /etc/skiff/config.yaml; rm -rf /var/lib/skiff; put $older; install_version v1 $flags && systemctl stop skiff || exit
cp -a /var/lib/skiff/server /big/; rm -r /var/lib/skiff/*; mount --bind /big /var/lib/skiff; skiff uninstall --yes; umount /var/lib/skiff
is "on a disk to which the server has moved" "$older" "$(files /big/server/snapshots /big/server/tls /big/storage)"

put /old-data/data/server/world/a; /new/skiff uninstall --yes --data-dir /old-data/data
is "the directory of a release" /old-data/data/server/world/a "$(files /old-data)"
END
