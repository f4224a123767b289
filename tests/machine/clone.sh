#!/usr/bin/env bash
# clone.sh DIR [STAGE]... - follows the README as a new user: in a minimal Debian root in DIR, with only sudo, git and a clone of HEAD.
#
#   root      makes the root, the user and the clone
#   install   `sudo ./install.sh`, without starting the service; Rust comes from a mirror of this machine's toolchain
#   cluster   `sudo ./install.sh` again; an application must answer through its Ingress
#   quick     `tests/run.sh quick` as the user, with only the packages that it asks for
#   tests     `sudo tests/run.sh` beside that cluster, once whole and once interrupted; beside.sh is the judge
#
# Without stages it runs all, which takes about an hour. It needs root, mmdebstrap, slirp4netns, rustup and busybox-static, and leaves
# DIR for inspection. SKIFF_CLONE_SUITE (trixie) is the Debian release.
set -euo pipefail
[ $# -ge 1 ] || { sed -n '2,/^set /{/^set /d;s/^# \{0,1\}//;p}' "$0"; exit 2; }
sources=$(realpath "$(dirname "$0")/../..")
root=$(realpath -m "$1")
shift

# Gives the command a network of its own, with an uplink for downloads.
with_uplink() {
  unshare --net sleep infinity &
  local holder=$!
  while [ /proc/$holder/ns/net -ef /proc/self/ns/net ]; do sleep 0.1; done
  read -r -n 1 < <(slirp4netns --configure --disable-host-loopback --ready-fd 3 $holder eth0 3>&1 >/dev/null 2>&1)
  nsenter --target $holder --net "$@"
}
export -f with_uplink

# inside SCRIPT: runs the script as root in the new root. The cluster and the tests share that machine's one network.
inside() {
  # shellcheck disable=SC2016 # The inner shell expands them.
  "$sources/tools/lab/isolate" --network host bash -ec 'with_uplink "$@"' - unshare --mount bash -ec '
    mount --bind "$0" "$0"; cd "$0"
    mount --rbind /proc proc; mount -t sysfs sys sys; mount --rbind /sys/fs/cgroup sys/fs/cgroup
    mount --rbind /dev dev; mount -t tmpfs -o mode=755 run run
    # A user namespace may mount /proc only if one is mounted whole.
    mkdir run/proc; mount -t proc proc run/proc
    echo "nameserver 10.0.2.3" >etc/resolv.conf; cp /etc/hosts etc/; echo "127.0.1.1 $(hostname)" >>etc/hosts
    mkdir -p old; pivot_root . old; cd /; umount -l /old; mount --make-rshared /
    exec env -i HOME=/root PATH=/usr/local/bin:/usr/sbin:/usr/bin bash -ec "$1"' "$root" "$1"
}

# Prints the shell code that runs the command $1 as the user in the clone.
as_user() { printf 'su - user -c %q' "cd skiff && $1"; }

make_root() {
  local version
  mmdebstrap --quiet --variant=minbase --include=sudo,git "${SKIFF_CLONE_SUITE:-trixie}" "$root"
  # A proxy of this machine may have an authority of its own.
  [ ! -d /usr/local/share/ca-certificates ] || cp -R /usr/local/share/ca-certificates "$root/usr/local/share/"
  echo NODE_EXTRA_CA_CERTS=/etc/ssl/certs/ca-certificates.crt >>"$root/etc/environment"
  git -C "$sources" bundle create --quiet "$root/srv/skiff.bundle" HEAD
  version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' "$sources/Cargo.toml")
  "$sources/tools/lab/rust_mirror.py" "$(rustc --print sysroot)" "$(command -v rustup)" "$version" "$root/srv/rust"

  inside 'useradd -m -s /bin/bash user; echo "user ALL=(ALL) NOPASSWD: ALL" >/etc/sudoers.d/user
    su - user -c "git -c advice.detachedHead=false -c init.defaultBranch=main clone --quiet /srv/skiff.bundle skiff"'
}

install() {
  time inside "$(as_user 'sudo RUSTUP_DIST_SERVER=file:///srv/rust SKIFF_INSTALL_SKIP_START=true ./install.sh')"
}

# with_cluster SCRIPT: runs the script in the clone, while an installed cluster serves an application.
with_cluster() {
  "$sources/tools/lab/mkimage" skiff.test/busybox:1 "$root/srv/busybox.tar" >/dev/null
  inside 'cd /home/user/skiff
    trap "skiff uninstall --yes </dev/null; rm -rf /srv/backups" EXIT
    tests/machine/beside.sh configure
    apt-get install -y -qq --no-install-recommends restic >/dev/null
    '"$(as_user 'sudo ./install.sh')"'
    install -D /srv/busybox.tar /var/lib/skiff/agent/images/busybox.tar
    tests/machine/beside.sh deploy
    '"$1"
}

cluster() { with_cluster 'ls -l /proc/[0-9]*/exe 2>/dev/null | grep /var/lib/skiff/agent/shim/; skiff status'; }

tests() {
  # su would start a session of its own, which the Ctrl-C does not reach.
  local command='setpriv --reuid user --regid user --init-groups sudo tests/run.sh'
  with_cluster "time tests/machine/beside.sh run $command; tests/machine/beside.sh interrupt $command; skiff status"
}

quick() {
  local missing
  # It names the packages that it lacks, and the user installs them.
  inside "$(as_user 'tests/run.sh quick')" 2>&1 | tee "$root/srv/quick.log" && return
  missing=$(sed -n 's/.*run: sudo apt-get install //p' "$root/srv/quick.log")
  [ -n "$missing" ]
  inside "$(as_user "sudo apt-get install -y -qq --no-install-recommends $missing >/dev/null && tests/run.sh quick")"
}

[ $# != 0 ] || set -- root install cluster tests quick
for stage in "$@"; do
  echo "== $stage"
  case $stage in
  root) make_root ;;
  install | cluster | tests | quick) "$stage" ;;
  *) echo "unknown stage '$stage'" >&2; exit 2 ;;
  esac
done
