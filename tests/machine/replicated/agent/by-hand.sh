#!/bin/bash
# by-hand.sh up|serve - runs on the agents vm1 and vm2. Sets up DRBD as its manual says, as the yardstick for a replicated volume.
set -euo pipefail

up() {
  local file=/var/lib/skiff/storage/by-hand device
  fallocate -l 256M $file
  device=$(losetup --find --show --direct-io=on $file)
  cat >/etc/drbd.d/hand.res <<CONFIG
resource hand {
  net { protocol C; }
  device minor 1;
  disk $device;
  meta-disk internal;
  on vm1 { address 10.77.0.1:7600; }
  on vm2 { address 10.77.0.2:7600; }
}
CONFIG
  modprobe drbd minor_count=4
  drbdadm create-md --force hand >/dev/null 2>&1
  drbdadm up hand
}

serve() {
  drbdadm wait-connect hand
  drbdadm new-current-uuid --clear-bitmap hand
  drbdadm primary hand
  mkfs.ext4 -q -E nodiscard,assume_storage_prezeroed=1 /dev/drbd1
  mkdir -p /srv/hand
  mount /dev/drbd1 /srv/hand
  chmod 777 /srv/hand
}

"$1"
