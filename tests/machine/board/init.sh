#!/bin/busybox sh
# Process 1 of the emulated board. An error ends it, which stops the machine. The kernel's command line sets $acknowledged.
set -e
trap 'tail -n 30 /var/log/skiff.log' EXIT
export PATH=/usr/local/bin:/usr/sbin:/usr/bin
/bin/busybox mount -t proc proc /proc
/bin/busybox --install -s /usr/bin
mount -t sysfs sys /sys
mount -t cgroup2 cgroup /sys/fs/cgroup
mount -t devtmpfs dev /dev
mount -t tmpfs run /run
mount --make-rshared /
ln -sfn /run /var/run
# Only what is synced survives the power cut.
sysctl -qw vm.dirty_writeback_centisecs=0
hostname board
echo '127.0.0.1 localhost board' >/etc/hosts
echo 'nameserver 192.0.2.254' >/etc/resolv.conf
ip link set lo up
ip link add eth0 type dummy
ip link set eth0 up
ip address add 192.0.2.1/24 dev eth0
ip route add default via 192.0.2.254

kubectl() { skiff kubectl "$@"; }
uptime_s() { cut -d . -f 1 /proc/uptime; }
rss_mb() { awk '/VmRSS/ {print int($2 * 1024 / 1e6)}' "/proc/$1/status"; }
await() { until "$@" >/dev/null 2>&1; do kill -0 "$server"; [ "$(uptime_s)" -lt 1500 ]; sleep 2; done; }
is_ready() { kubectl get nodes | grep -w Ready; }

started=$(uptime_s)
skiff server >/var/log/skiff.log 2>&1 &
server=$!
await grep 'server is ready' /var/log/skiff.log
await is_ready
if [ "$acknowledged" = 0 ]; then
    echo "board: $(uname -m), node Ready after $(($(uptime_s) - started)) s"
    kubectl create deployment web --image=skiff.test/busybox:1 -- httpd -f -h /etc
    kubectl expose deployment web --port=80 --cluster-ip=10.43.0.80
fi
await timeout 5 wget -O - http://10.43.0.80/hostname
echo "board: the pod answers after $(($(uptime_s) - started)) s; RSS of skiff $(rss_mb $server) MB, of containerd $(rss_mb "$(pidof containerd)") MB"

kubectl get configmaps -o name >/run/stored
if seq "$acknowledged" | sed 's,^,configmap/w,' | grep -vxFf /run/stored; then
    echo "board: the writes above were lost"
    exit 1
fi
echo "board: all $acknowledged acknowledged writes are there"
seq $((acknowledged + 1)) $((acknowledged + 500)) | sed 's/.*/---\n{apiVersion: v1, kind: ConfigMap, metadata: {name: w&}}/' |
    kubectl apply --server-side -f -
sleep 60
