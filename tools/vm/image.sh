#!/usr/bin/env bash
# image.sh SYSTEM DIR - makes the disk image, kernel, initrd and ssh key of an emulated machine in DIR. `vm.sh build` runs this.
#
#   debian    systemd, Debian's containerd, servers for NFS and iSCSI, and the tools of DRBD and the device mapper
#   checks    systemd, and what the acceptance checks need
#   aarch64   systemd on that processor, with restic and BusyBox
#   selinux   systemd, with Debian's policy enforced
#   openrc    OpenRC instead of systemd
#
# The last three have no container runtime. aarch64 needs qemu-user-static, which runs the scripts of its packages.
set -euo pipefail
system=$1 dir=$2
root=$dir/root
formats=/proc/sys/fs/binfmt_misc

architecture=amd64 init=systemd
packages=udev,iproute2,iputils-ping,procps,kmod,ca-certificates,curl,openssh-server,e2fsprogs
case $system in
debian) packages+=,containerd,runc,nftables,nfs-kernel-server,tgt,open-iscsi,drbd-utils,dmsetup ;;
checks)
  packages+=,containerd,runc,crun,nftables,jq,openssl,python3,busybox-static,restic,rsync,attr,acl,xfsprogs,btrfs-progs,fdisk
  packages+=,python3-moto,python3-flask,python3-flask-cors,docker-registry,faketime,libcap2-bin,xz-utils ;;
aarch64) architecture=arm64 packages+=,restic,busybox-static ;;
selinux) packages+=,selinux-policy-default,policycoreutils,selinux-utils,auditd ;;
openrc) init=openrc ;;
*) echo "no system is called $system; see the top of $0" >&2; exit 2 ;;
esac
packages+=,linux-image-${SKIFF_VM_KERNEL:-$architecture}${SKIFF_VM_PACKAGES:+,$SKIFF_VM_PACKAGES}
if [ $init = systemd ]; then packages+=,systemd-sysv,dbus; else packages+=,sysvinit-core,openrc; fi

# Lets this host run programs for aarch64, until this script ends.
emulate_aarch64() {
  local emulator
  emulator=$(command -v qemu-aarch64-static || command -v qemu-aarch64) || { echo "install qemu-user-static" >&2; exit 1; }
  local magic='\x7fELF\x02\x01\x01\x00\x00\x00\x00\x00\x00\x00\x00\x00\x02\x00\xb7\x00'
  local mask='\xff\xff\xff\xff\xff\xff\xff\x00\xff\xff\xff\xff\xff\xff\xff\xff\xfe\xff\xff\xff'

  mount -t binfmt_misc binfmt_misc $formats
  trap 'echo -1 >$formats/skiff-vm-$$' EXIT
  # With the flag F the kernel opens the emulator now, so that it also works after chroot.
  printf ':skiff-vm-%s:M::%s:%s:%s:F' $$ "$magic" "$mask" "$emulator" >$formats/register
}

add_network_script() {
  cat >"$root/usr/local/sbin/vm-network" <<'SCRIPT'
#!/bin/sh
number=$(sed -n 's/.*skiffvm=\([0-9]*\).*/\1/p' /proc/cmdline)
card=$(ls /sys/class/net | grep -E '^(en|eth)' | head -n 1)
hostname "vm$number"; echo "vm$number" >/etc/hostname; echo "127.0.0.1 localhost vm$number" >/etc/hosts
ip link set lo up; ip link set "$card" up; ip address add "10.77.0.$number/24" dev "$card"; ip route add default via 10.77.0.254
SCRIPT
  chmod 755 "$root/usr/local/sbin/vm-network"
}

set_up_systemd() {
  local unit
  # The distribution's services would only take time: skiff runs its own containerd, and the checks their own registry.
  for unit in apt-daily{,-upgrade}.timer {containerd,docker-registry,getty@tty1,serial-getty@ttyS0,serial-getty@ttyAMA0}.service; do
    ln -sf /dev/null "$root/etc/systemd/system/$unit"
  done

  cat >"$root/etc/systemd/system/vm-network.service" <<'UNIT'
[Unit]
DefaultDependencies=no
After=systemd-udev-settle.service local-fs.target systemd-udevd.service
Wants=systemd-udev-settle.service
Before=network-pre.target network.target ssh.service
Wants=network.target
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/usr/local/sbin/vm-network
[Install]
WantedBy=multi-user.target
UNIT
  mkdir -p "$root/etc/systemd/system/multi-user.target.wants"
  ln -sf ../vm-network.service "$root/etc/systemd/system/multi-user.target.wants/vm-network.service"
}

set_up_openrc() {
  cat >"$root/etc/init.d/vm-network" <<'SERVICE'
#!/sbin/openrc-run
depend() { provide net; after udev hostname.sh; before ssh; }
start() { /usr/local/sbin/vm-network; }
SERVICE
  chmod 755 "$root/etc/init.d/vm-network"
  ln -s /etc/init.d/vm-network "$root/etc/runlevels/default/"
  echo '/dev/vda / ext4 defaults 0 0' >"$root/etc/fstab"
}

# mke2fs copies the labels into the image, which spares the machine a slow relabelling at its first boot.
enforce_selinux() {
  sed -i 's/^SELINUX=.*/SELINUX=enforcing/' "$root/etc/selinux/config"
  chroot "$root" setfiles -F /etc/selinux/default/contexts/files/file_contexts /
}

# The mounts of this script stay out of the host.
[ "${IMAGE_UNSHARED:-}" = $$ ] || IMAGE_UNSHARED=$$ exec unshare --mount --propagation private "$0" "$@"
mkdir -p "$dir"
rm -rf "$root" "$dir/base.img" "$dir/new.img"
[ -f "$dir/key" ] || ssh-keygen -q -t ed25519 -N '' -f "$dir/key"

[ $architecture = amd64 ] || emulate_aarch64
# An initrd with Debian's usual modules takes minutes to make for another processor.
# shellcheck disable=SC2016 # the hook's shell expands it
few_modules='cd "$1"; mkdir -p etc/initramfs-tools/conf.d usr/share/initramfs-tools/modules.d
  echo MODULES=list >etc/initramfs-tools/conf.d/vm
  printf "%s\n" virtio_pci virtio_blk ext4 >usr/share/initramfs-tools/modules.d/vm'
mmdebstrap --quiet --variant=minbase --arch=$architecture --skip=check/qemu --setup-hook="$few_modules" --include="$packages" \
  "${SKIFF_VM_SUITE:-trixie}" "$dir/root.tar"
mkdir "$root"
tar xf "$dir/root.tar" -C "$root" --exclude=./dev/*
rm "$dir/root.tar"

install -D -m 600 "$dir/key.pub" "$root/root/.ssh/authorized_keys"
add_network_script
"set_up_$init"
[ "$system" != selinux ] || enforce_selinux

cp "$root"/boot/vmlinuz-* "$dir/kernel"
cp "$root"/boot/initrd.img-* "$dir/initrd"
# `vm.sh up` must not take the image of an interrupted build.
mke2fs -q -t ext4 -d "$root" "$dir/new.img" 8G
mv "$dir/new.img" "$dir/base.img"
rm -rf "$root"
