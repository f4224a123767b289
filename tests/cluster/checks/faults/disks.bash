# shellcheck shell=bash
# Disks that fail, and a clean shutdown. Sourced after lib.sh and failover/site.bash.
[ -e /dev/loop-control ] && command -v fsfreeze mkfs.ext4 >/dev/null || skipped "needs loop devices, fsfreeze and mkfs.ext4"

# own_disk DIRECTORY [SIZE]: an empty file system there.
own_disk() {
  local image
  image=$(mktemp "$D/disk.XXXX"); mkdir -p "$1"; truncate -s "${2:-1G}" "$image"
  mkfs.ext4 -q -b 4096 "$image" && mount -o loop,errors=remount-ro "$image" "$1" || broken "cannot make a disk"
  rmdir "$1/lost+found"; chmod 700 "$1"
}

# A process that waits for a frozen file system cannot be killed. The second mount outlasts a power cut of the host.
hang_disk() {
  # Any other directory would freeze the disk of the machine that runs the checks.
  [[ $(findmnt -n -o SOURCE --mountpoint "$1") = /dev/loop* ]] || broken "$1 is no disk of the lab"
  mkdir -p "$D/hung"; mount --bind "$1" "$D/hung"
  trap 'thaw; clean_up' EXIT; trap exit INT TERM
  fsfreeze --freeze "$D/hung" || broken "cannot freeze"
}
thaw() { fsfreeze --unfreeze "$D/hung" 2>/dev/null && umount "$D/hung"; }

shut_down() { kill -PWR "$(pid "$1")"; within 60 "! alive $1" || broken "n$1 does not shut down"; pull_plug "$1"; }
