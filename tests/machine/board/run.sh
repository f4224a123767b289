#!/usr/bin/env bash
# tests/machine/board/run.sh BINARY [CUTS] - runs an aarch64 or armv7 binary on an emulated board with 512 MB and a slow disk.
#
# After each boot a pod must answer through its Service and every acknowledged write must be there. Then the power is cut
# during further writes, CUTS times (default 2). The board has no network card.
# Needs root and Debian's qemu-system-arm, mmdebstrap, kmod and busybox-static. SKIFF_BOARD_DIR caches the root file system.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
binary=$1 cuts=${2:-2}

case $(readelf -h "$binary" | awk '/Machine:/ {print $2}') in
AArch64) debian=arm64 oci=arm64 kernel=linux-image-cloud-arm64 qemu=(qemu-system-aarch64 -cpu cortex-a53) ;;
ARM) debian=armhf oci=arm kernel=linux-image-armmp qemu=(qemu-system-arm -cpu cortex-a7) ;;
*) echo "$binary is not an aarch64 or armv7 program" >&2; exit 2 ;;
esac
dir=${SKIFF_BOARD_DIR:-$here/../../../target/board}/$debian
root=$dir/root console=$dir/console.log

extract_packages() {
  rm -rf "$dir" && mkdir -p "$dir"/initrd/{dev,root}
  mmdebstrap --quiet --variant=extract --arch=$debian --skip=check/qemu \
    --include=base-files,busybox-static,containerd,runc,nftables,kmod,$kernel trixie "$root"
  local version module
  version=$(ls "$root/usr/lib/modules")
  depmod -b "$root" "$version"
  cp "$root/usr/bin/busybox" "$dir/initrd"
  {
    echo '#!/busybox sh'
    for module in $(modprobe -d "$root" -S "$version" --show-depends -a virtio_pci virtio_blk ext4 | awk '/^insmod/ && !seen[$2]++ {print $2}'); do
      xzcat "$module" >"$dir/initrd/$(basename "$module" .xz)"
      echo "insmod /$(basename "$module" .xz)"
    done
    echo 'mount -t devtmpfs dev /dev && mount -t ext4 /dev/vda /root && exec /busybox switch_root /root /init'
  } | sed -E 's,(insmod|mount) ,/busybox &,g' >"$dir/initrd/init"
  chmod +x "$dir/initrd/init"
  (cd "$dir/initrd" && find . | busybox cpio -o -H newc >../initrd.img)
}

make_disk() {
  install -D "$binary" "$root/usr/local/bin/skiff"
  install "$here/init.sh" "$root/init"
  mkdir -p "$root/var/lib/skiff/agent/images"
  python3 "$here/../../../benches/image.py" "$root/var/lib/skiff/agent/images/busybox.tar" skiff.test/busybox:1 "$root/usr/bin/busybox" $oci
  rm -f "$dir/disk.img" && mke2fs -q -t ext4 -d "$root" "$dir/disk.img" 4G >/dev/null
}

# Boots with the limits of a cheap SD card, waits for new writes and cuts the power. $1 is the last acknowledged write.
boot_and_cut() {
  : >"$console"
  timeout 1800 "${qemu[@]}" -machine virt,highmem=off -smp 2 -m 512 -nic none -display none -no-reboot -serial "file:$console" \
    -kernel "$root"/boot/vmlinuz-* -initrd "$dir/initrd.img" -append "console=ttyAMA0 quiet panic=-1 acknowledged=$1" -pidfile "$dir/pid" \
    -drive "file=$dir/disk.img,format=raw,if=virtio,throttling.bps-total=20000000,throttling.iops-read=1500,throttling.iops-write=100" &
  until grep -aq "^configmap/w$(($1 + 50)) " "$console"; do
    kill -0 $! 2>/dev/null || { tail -n 40 "$console"; echo "0 passed, 1 failed"; exit 1; }
    sleep 0.2
  done
  kill -9 "$(cat "$dir/pid")"
  wait 2>/dev/null
  grep -a '^board:' "$console"
}

trap 'jobs -p | xargs -r kill 2>/dev/null || true' EXIT
[ -f "$dir/initrd.img" ] || extract_packages
make_disk
acknowledged=0
for _ in $(seq 0 "$cuts"); do
  boot_and_cut "$acknowledged"
  acknowledged=$(sed -n 's,^configmap/w\([0-9]*\) .*,\1,p' "$console" | tail -n 1)
done
echo "1 passed, 0 failed"
