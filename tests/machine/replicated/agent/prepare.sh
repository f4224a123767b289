#!/bin/bash
# prepare.sh install|boot|log - runs on an agent. Gives skiff's volumes a disk that the trial can break, and sends the journal to the judge.
set -euo pipefail
STORAGE=/var/lib/skiff/storage

install() {
  mkfs.ext4 -q -m 0 -E nodiscard,assume_storage_prezeroed=1 /dev/vdb
  cat >/etc/systemd/system/trial-disk.service <<UNIT
[Unit]
Before=skiff-agent.service
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=$0 boot
[Install]
RequiredBy=skiff-agent.service
WantedBy=multi-user.target
UNIT
  cat >/etc/systemd/system/trial-log.service <<UNIT
[Unit]
After=vm-network.service
[Service]
ExecStart=$0 log
Restart=always
RestartSec=2
[Install]
WantedBy=multi-user.target
UNIT
  # Otherwise drbdadm tries to report each new resource to its makers.
  sed -i 's/usage-count .*;/usage-count no;/' /etc/drbd.d/global_common.conf
  # A reload takes an emulated machine seconds, and new units need none.
  systemctl enable --quiet --no-reload trial-disk trial-log
  systemctl start trial-disk trial-log
}

# The table of the device mapper is in memory, so a broken disk works again after a boot.
boot() {
  # So many resets in a row would make the node give up fencing.
  rm -f /var/lib/skiff/agent/kubelet/guarded-boots

  modprobe dm-mod
  DM_DISABLE_UDEV=1 dmsetup create storage --table "0 $(</sys/block/vdb/size) linear /dev/vdb 0"
  # The status 1 means that it has repaired something.
  e2fsck -y /dev/mapper/storage || [ $? = 1 ]
  mkdir -p $STORAGE
  mount -o errors=remount-ro /dev/mapper/storage $STORAGE
  rm -f $STORAGE/.filler*
}

# The machine's own journal does not survive a power cut.
log() { exec journalctl --boot --follow --lines all --output short-precise --no-hostname >/dev/tcp/10.77.0.254/8002; }

"$1"
