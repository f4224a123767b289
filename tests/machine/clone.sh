#!/usr/bin/env bash
# clone.sh DIR [STAGE]... - follows the README as a new user: in a minimal Debian root in DIR, with only sudo, git and a clone of HEAD.
#
#   root      makes the root, the user and the clone
#   install   `sudo ./install.sh`, without starting the service; Rust comes from a mirror of this machine's toolchain
#   cluster   `sudo ./install.sh` again, in a network of its own; a pod must answer through its Service
#   quick     `tests/run.sh quick` as the user, with only the packages that it asks for
#   tests     `sudo tests/run.sh`
#
# Without stages it runs all, which takes over an hour. It needs root, mmdebstrap, rustup and busybox-static, and leaves DIR for
# inspection. SKIFF_CLONE_SUITE (trixie) is the Debian release.
set -euo pipefail
[ $# -ge 1 ] || { sed -n '2,/^set /{/^set /d;s/^# \{0,1\}//;p}' "$0"; exit 2; }
sources=$(realpath "$(dirname "$0")/../..")
root=$(realpath -m "$1")
shift

# inside [OPTION OF UNSHARE]... SCRIPT: runs the script as root in the new root, with mounts and processes of its own.
inside() {
  # shellcheck disable=SC2016 # The inner shell expands them.
  unshare --mount --pid --fork --kill-child "${@:1:$#-1}" bash -ec '
    mount --make-rprivate /; mount --bind "$0" "$0"; cd "$0"
    mount -t proc proc proc; mount --rbind /sys sys; mount --rbind /dev dev; mount -t tmpfs run run
    cp /etc/resolv.conf /etc/hosts etc/; echo "127.0.1.1 $(hostname)" >>etc/hosts
    mkdir -p old; pivot_root . old; cd /; umount -l /old; mount --make-rshared /
    # Process 1 has to reap the orphans of containers.
    env -i HOME=/root PATH=/usr/local/bin:/usr/sbin:/usr/bin bash -ec "$1" & wait $!' "$root" "${!#}"
}

# Prints the shell code that runs the command $1 as the user in the clone.
as_user() { printf 'su - user -c %q' "cd skiff && $1"; }

make_root() {
  local version
  mmdebstrap --quiet --variant=minbase --include=sudo,git "${SKIFF_CLONE_SUITE:-trixie}" "$root"
  # A proxy of this machine may have an authority of its own.
  [ ! -d /usr/local/share/ca-certificates ] || cp -r /usr/local/share/ca-certificates "$root/usr/local/share/"
  git -C "$sources" bundle create --quiet "$root/srv/skiff.bundle" HEAD
  version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' "$sources/Cargo.toml")
  "$sources/tools/lab/rust_mirror.py" "$(rustc --print sysroot)" "$(command -v rustup)" "$version" "$root/srv/rust"

  inside 'useradd -m -s /bin/bash user; echo "user ALL=(ALL) NOPASSWD: ALL" >/etc/sudoers.d/user
    su - user -c "git -c advice.detachedHead=false -c init.defaultBranch=main clone --quiet /srv/skiff.bundle skiff"'
}

install() {
  time inside "$(as_user 'sudo RUSTUP_DIST_SERVER=file:///srv/rust SKIFF_INSTALL_SKIP_START=true ./install.sh')"
}

cluster() {
  "$sources/tools/lab/mkimage" busybox:lab "$root/srv/busybox.tar" >/dev/null
  cp "$(command -v busybox)" "$root/srv/"
  # shellcheck disable=SC2016 # The inner shell expands them.
  inside --net --uts 'ip="/srv/busybox ip"; $ip link set lo up; $ip link add eth0 type veth; $ip link set eth0 up; $ip link set veth0 up
    $ip address add 198.18.0.1/24 dev eth0; $ip route add default via 198.18.0.254
    trap "skiff uninstall </dev/null" EXIT
    '"$(as_user 'sudo ./install.sh')"'
    install -D /srv/busybox.tar /var/lib/skiff/agent/images/busybox.tar
    export KUBECONFIG=/etc/skiff/skiff.yaml
    kubectl create deployment web --image busybox:lab -- sh -c "echo hello >/www/index.html; exec httpd -f -h /www"
    kubectl expose deployment web --port 80
    kubectl rollout status deployment web --timeout 120s
    address=$(kubectl get service web -o jsonpath={.spec.clusterIP})
    curl -fsS --retry 10 --retry-all-errors "http://$address" | grep -x hello
    ls -l /proc/[0-9]*/exe 2>/dev/null | grep /var/lib/skiff/agent/shim/
    skiff status'
}

quick() {
  local missing
  # It names the packages that it lacks, and the user installs them.
  inside "$(as_user 'tests/run.sh quick')" 2>&1 | tee "$root/srv/quick.log" && return
  missing=$(sed -n 's/.*run: sudo apt-get install //p' "$root/srv/quick.log")
  [ -n "$missing" ]
  inside "$(as_user "sudo apt-get install -y -qq --no-install-recommends $missing >/dev/null && tests/run.sh quick")"
}

[ $# != 0 ] || set -- root install cluster quick tests
for stage in "$@"; do
  echo "== $stage"
  case $stage in
  root) make_root ;;
  install | cluster | quick) "$stage" ;;
  tests) time inside "$(as_user 'sudo tests/run.sh')" ;;
  *) echo "unknown stage '$stage'" >&2; exit 2 ;;
  esac
done
