#!/usr/bin/env bash
# lean-initrd.sh IMAGE FILE - makes an initrd that only loads the drivers of the disk, the network card and the watchdog.
#
# Debian's own initrd starts udev, which takes an emulated processor long. Needs a static busybox.
set -euo pipefail
image=$1 result=$2
root=$(mktemp -d)
trap 'rm -rf "$root"' EXIT

from_image() { debugfs -R "$1" "$image" 2>/dev/null; }
modules=/usr/lib/modules/$(from_image 'ls -p /usr/lib/modules' | cut -d / -f 6 | grep '^[0-9]')
# A line of modules.dep has a module, and then those that have to be loaded before it, last to first.
files_of() { from_image "cat $modules/modules.dep" | grep "/$1\.ko[^ ]*:" | tr -d : | xargs -n 1 | tac; }

mkdir "$root"/{dev,root}
cp "$(command -v busybox)" "$root/"
{
  echo '#!/busybox sh'
  for module in crc32c_generic virtio_blk ext4 virtio_net i6300esb; do
    # The kernel may have the module built in.
    for file in $(files_of $module || true); do
      name=$(basename "$file" .xz)
      [ ! -e "$root/$name" ] || continue
      from_image "cat $modules/$file" | xzcat --force >"$root/$name"
      echo "/busybox insmod /$name"
    done
  done
  echo '/busybox mount -t devtmpfs dev /dev; /busybox mount -t ext4 /dev/vda /root; exec /busybox switch_root /root /sbin/init'
} >"$root/init"
chmod +x "$root/init"

(cd "$root" && find . | busybox cpio -o -H newc 2>/dev/null) >"$result.new"
mv "$result.new" "$result"
