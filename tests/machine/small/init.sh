#!/bin/sh
# Process 1 of the board for run.py. The kernel's command line sets $role and $token.
# Nothing restarts skiff: its end is a failure, after which the board stays up for a look.
set -e
export PATH=/bin:/sbin
mount -t proc proc /proc
mount -t sysfs sys /sys
mount -t devtmpfs dev /dev
mount -t tmpfs run /run
mount /dev/vdb /var/lib/skiff
hostname board

# The addresses of qemu's user network.
modprobe virtio_net
ip link set lo up
ip link set eth0 up
ip address add 10.0.2.15/24 dev eth0
ip route add default via 10.0.2.2

# In place of ssh. Only the network namespace of run.py reaches it.
nc -ll -p 23 -e /bin/sh &
until netstat -ltn | grep -q ':23 '; do sleep 1; done
echo "board: up"

# On the disk, since a log in /run takes memory.
log=/var/lib/skiff/skiff.log
set +e
case ${role:?} in
server) skiff server ;;
agent) skiff agent --server https://10.0.2.2:6443 --token "${token:?}" ;;
esac >>$log 2>&1
echo "board: skiff ended with status $?"
tail -n 30 $log
while :; do sleep 3600; done
