#!/usr/bin/env bash
# boot.sh NAME DISK RESOLVER - process 1 of a host, in namespaces of its own. Prints a line when the host is up.
set -euo pipefail
[ $$ = 1 ] || { echo "$0 is started by host.py" >&2; exit 2; }

echo "$1" >/proc/sys/kernel/hostname
mount --bind "$2" /var/lib
# The disks of the other hosts are below it, and could not be released.
umount --lazy /run
mount -t tmpfs -o mode=755 tmpfs /run
mount -t tmpfs -o mode=755 tmpfs /var/log

cat /proc/sys/kernel/random/uuid >/run/boot_id
mount --bind /run/boot_id /proc/sys/kernel/random/boot_id

# It may be a link into /run.
resolv_conf=$(realpath -m /etc/resolv.conf)
[[ $resolv_conf != /run/* ]] || install -D -m 644 /dev/null "$resolv_conf"
echo "nameserver $3" >/run/lab-resolv.conf
mount --bind /run/lab-resolv.conf "$resolv_conf"

mount --make-rshared /
echo up

# A waiting shell reaps orphans.
sleep infinity &
wait
