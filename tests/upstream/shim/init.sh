#!/bin/sh
# Process 1 of the emulated board: runs the tests on its third disk with cgroup v2. The machine stops when they end.
set -e
export PATH=/bin:/sbin
mount -t proc proc /proc
mount -t sysfs sys /sys
mount -t cgroup2 cgroup2 /sys/fs/cgroup
mount -t devtmpfs dev /dev
mkdir /dev/pts
mount -t devpts pts /dev/pts
# crun reads an update from there.
ln -s /proc/self/fd/0 /dev/stdin
modprobe overlay
# The kernel's reports of OOM kills would break the lines of the tests' output.
dmesg -n 1

root=/var/lib/skiff
mount /dev/vdc $root
# shellcheck disable=SC2046 # one argument for each word
exec $root/applets/sh $root/run.sh $(cat $root/arguments)
