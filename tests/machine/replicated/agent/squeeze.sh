#!/bin/bash
# squeeze.sh FILE - runs on an agent until it is stopped. Keeps the available memory near 16 MiB, and dirties FILE through the page cache.
set -euo pipefail
AVAILABLE_KIB=16384

mkdir -p /run/squeeze
mount -t tmpfs -o size=100% squeeze /run/squeeze
trap 'umount -l /run/squeeze' EXIT

size=0
while true; do
  available=$(awk '$1 == "MemAvailable:" { print $2 }' /proc/meminfo)
  # Half of the difference at a time, so that the size settles. Memory goes back when others need it, which spares them the OOM killer.
  size=$((size + (available - AVAILABLE_KIB) / 2))
  ((size > 4)) || size=4
  truncate -s "<${size}K" /run/squeeze/ballast
  fallocate -l ${size}K /run/squeeze/ballast
  dd if=/dev/zero of="$1" bs=256k count=256 conv=notrunc status=none
done
