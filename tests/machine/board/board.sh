#!/usr/bin/env bash
# board.sh - an emulated board for the file of a release. Its root is read-only, and has only BusyBox, kernel modules and that file.
#
#   board.sh dir FILE                          prints the directory with the disks, console.log and pid
#   board.sh disks FILE INIT                   makes new disks, with the script INIT as process 1
#   board.sh boot FILE PARAMETERS ARGUMENT...  becomes qemu, with more parameters for the kernel and arguments for qemu
#
# Needs root and Debian's qemu-system-x86 or qemu-system-arm, mmdebstrap, kmod and busybox-static.
# Variables: SKIFF_BOARD_DIR (target/board; caches the kernel), SKIFF_BOARD_MEMORY (512 MB) and SKIFF_BOARD_CPUS (2).
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
binary=$2

arm=(-machine 'virt,highmem=off') console_device=ttyAMA0
case $(readelf -h "$binary" | awk '/Machine:/ {print $NF}') in
X86-64) debian=amd64 oci=amd64 kernel=linux-image-cloud-amd64 qemu=(qemu-system-x86_64 -cpu max) console_device=ttyS0 ;;
AArch64) debian=arm64 oci=arm64 kernel=linux-image-cloud-arm64 qemu=(qemu-system-aarch64 -cpu cortex-a53 "${arm[@]}") ;;
ARM) debian=armhf oci=arm kernel=linux-image-armmp qemu=(qemu-system-arm -cpu cortex-a7 "${arm[@]}") ;;
*) echo "$binary is not an x86_64, aarch64 or armv7 program" >&2; exit 2 ;;
esac
dir=${SKIFF_BOARD_DIR:-$here/../../../target/board}/$debian
packages=$dir/packages root=$dir/root

extract_packages() {
  rm -rf "$dir" && mkdir -p "$dir"/initrd/{dev,root}
  mmdebstrap --quiet --variant=extract --arch=$debian --skip=check/qemu --include=base-files,busybox-static,$kernel trixie "$packages"
  local version module
  version=$(ls "$packages/usr/lib/modules")
  depmod -b "$packages" "$version"
  cp "$packages/usr/bin/busybox" "$dir/initrd"
  {
    echo '#!/busybox sh'
    for module in $(modprobe -d "$packages" -S "$version" --show-depends -a virtio_pci virtio_blk ext4 | awk '/^insmod/ && !seen[$2]++ {print $2}'); do
      xzcat "$module" >"$dir/initrd/$(basename "$module" .xz)"
      echo "insmod /$(basename "$module" .xz)"
    done
    echo 'mount -t devtmpfs dev /dev && mount -t ext4 -o ro /dev/vda /root && exec /busybox switch_root /root /init'
  } | sed -E 's,(insmod|mount) ,/busybox &,g' >"$dir/initrd/init"
  chmod +x "$dir/initrd/init"
  (cd "$dir/initrd" && find . | busybox cpio -o -H newc >../initrd.img)
}

make_disks() {
  local applet
  rm -rf "$root" "$dir/data" "$dir"/{root,data}.img
  mkdir -p "$root"/{bin,sbin,lib,dev,etc,proc,run,sys,var/lib/skiff} "$dir/data/agent/images"
  cp "$packages/usr/bin/busybox" "$root/bin"
  for applet in $(busybox --list | grep -vx busybox); do ln -s busybox "$root/bin/$applet"; done
  ln -s ../bin/busybox "$root/sbin/modprobe"
  cp -al "$packages/usr/lib/modules" "$root/lib"
  install "$binary" "$root/bin/skiff"
  install "$1" "$root/init"
  cp "$here/application.sh" "$root"
  mke2fs -q -t ext4 -d "$root" "$dir/root.img" 1G >/dev/null

  python3 "$here/../../../benches/image.py" "$dir/data/agent/images/busybox.tar" skiff.test/busybox:1 "$root/bin/busybox" $oci
  mke2fs -q -t ext4 -d "$dir/data" "$dir/data.img" 4G >/dev/null
}

# The disks have the limits of a cheap SD card.
boot() {
  local card=format=raw,if=virtio,throttling.bps-total=20000000,throttling.iops-read=1500,throttling.iops-write=100
  exec "${qemu[@]}" -smp "${SKIFF_BOARD_CPUS:-2}" -m "${SKIFF_BOARD_MEMORY:-512}" -display none -no-reboot -serial "file:$dir/console.log" \
    -kernel "$packages"/boot/vmlinuz-* -initrd "$dir/initrd.img" -pidfile "$dir/pid" \
    -append "console=$console_device quiet panic=-1 $1" \
    -drive "file=$dir/root.img,readonly=on,$card" -drive "file=$dir/data.img,$card" "${@:2}"
}

case $1 in
dir) realpath -m "$dir" ;;
disks)
  [ -d "$packages" ] && [ -f "$dir/initrd.img" ] || extract_packages
  make_disks "$3"
  ;;
boot) boot "${@:3}" ;;
*) echo "unknown command $1" >&2; exit 2 ;;
esac
