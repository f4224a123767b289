#!/bin/sh
# Process 1 of the board for mixed.sh: an agent in the lab's network. The kernel's command line sets $token.
set -e
export PATH=/bin:/sbin
mount -t proc proc /proc
mount -t sysfs sys /sys
mount -t devtmpfs dev /dev
mkdir -p /dev/pts
mount -t devpts pts /dev/pts
mount -t tmpfs run /run
mount /dev/vdb /var/lib/skiff
hostname board

modprobe virtio_net
ip link set lo up
ip link set eth0 up
ip address add 198.18.0.2/24 dev eth0
ip route add default via 198.18.0.254

# In place of ssh. Only the lab reaches it.
nc -ll -p 23 -e /bin/sh &
# shellcheck disable=SC3045 # BusyBox has it
ulimit -Hn 1048576
skiff agent --server https://198.18.0.1:6443 --token "${token:?}"
