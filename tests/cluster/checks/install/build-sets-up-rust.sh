#!/usr/bin/env bash
# `install.sh build` finds the Rust of the user who has called sudo, downloads one with the real rustup from a mirror, and fits the
# build to the machine. Stand-ins take the place of the compilers and of build.sh.
. "$CHECKS/lib.sh"
sources=$(realpath "$CHECKS/../../..")
rustup=$(command -v rustup) && command -v sudo >/dev/null || skipped "this check needs rustup and sudo"
required=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' "$sources/Cargo.toml")
platform=$(uname -m)-unknown-linux-gnu
clone="$D/home/a clone" mirror=http://198.18.0.254:8000

toolchain() {   # toolchain DIR VERSION
  local package program
  mkdir -p "$1/bin" "$1/lib/rustlib"
  for package in rustc cargo rust-std clippy-preview rustfmt-preview; do
    program=${package%-preview}
    printf '#!/bin/sh\ncase $1 in --print) cd "${0%%/*}/.."; pwd ;; *) echo "%s %s (0 2026-01-01)" ;; esac\n' $program $2 >"$1/bin/$program"
    chmod +x "$1/bin/$program"; echo "file:bin/$program" >"$1/lib/rustlib/manifest-$package-$platform"
  done
}
memory() { printf 'MemAvailable: %s kB\nSwapFree: %s kB\n' $(($1 * 1000)) $((${2:-0} * 1000)) >$D/meminfo; }
# Runs the script as sudo would. What it prints on both outputs is in $D/said.
build() {
  on 1 env -i HOME=/nonexistent PATH=$D/path:/usr/sbin:/usr/bin:/sbin:/bin SUDO_USER=tester SKIFF_INSTALL_SKIP_PACKAGES=true \
    RUSTUP_DIST_SERVER=$mirror "$@" "$clone/install.sh" build >$D/said 2>&1
  tail -n 1 $D/said
}

lab hosts $L 1
mkdir -p "$clone/tools" $D/path $D/cgroup
cp "$sources"/{install.sh,Cargo.toml} "$clone"; cp -R "$sources/tools/build" "$clone/tools"
echo 'echo "$(id -un), $CARGO_BUILD_JOBS jobs, $(command -v rustc)"' >"$clone/build.sh"
# These hide a Rust of the distribution, and give the machine eight cores.
for program in cargo rustc; do ln -s /bin/false $D/path/$program; done
printf '#!/bin/sh\necho 8\n' >$D/path/nproc; chmod +x $D/path/nproc
{ cat /etc/passwd; echo "tester:*:61234:61234::$D/home:/bin/sh"; } >$D/passwd
echo "127.0.0.1 localhost $(hostname)" >$D/hosts
echo 'PATH=$HOME/rust/bin:'$D/path:/usr/bin:/bin >$D/home/.profile
chown -R 61234:61234 $D/home; memory 64000
for file in /etc/passwd /etc/hosts /proc/meminfo; do mount --bind $D/${file##*/} $file || broken "cannot mount"; done
mount --bind $D/cgroup /sys/fs/cgroup || broken "cannot mount"

toolchain $D/packed $required.0
"$sources/tools/lab/rust_mirror.py" $D/packed "$rustup" $required $D/mirror || broken "no mirror"
background 0 python3 -m http.server -b 198.18.0.254 -d $D/mirror 8000
within 30 on 1 curl -fs $mirror || broken "the mirror does not answer"

toolchain $D/home/rust $required.0
is "the invoker's Rust" "tester, 8 jobs, $D/home/rust/bin/rustc" "$(build)"
is "the announcement" 1 "$(grep -c 'about [0-9]* minutes .* MB of memory, and [0-9]* MB of disk' $D/said)"
chown 0 "$clone"
is "a clone of root" "root, 8 jobs, $D/home/rust/bin/rustc" "$(build)"
chown 61234 "$clone"

memory 4000
is "little memory" "tester, 2 jobs, .*" "$(build)"
memory 900 1500
is "swap" "tester, 1 jobs, .*" "$(build)"
memory 900
is "too little memory" ".*error: building needs .* only 922 MB .* on a larger machine .*" "$(build)"
install -D /dev/null "$clone/target/$platform/with-shim/skiff"
is "too little memory after a build" "tester, 1 jobs, .*" "$(build)"
rm -r "$clone/target"
is "a chosen number of jobs" "tester, 3 jobs, .*" "$(build CARGO_BUILD_JOBS=3)"
memory 64000
mkdir $D/cgroup/memory; echo 500000000 | tee $D/cgroup/memory.max >$D/cgroup/memory/memory.limit_in_bytes
is "a container's limit" ".*error: building needs .* only 500 MB .*" "$(build)"
rm -r $D/cgroup/*
mkdir "$clone/target"; mount -t tmpfs -o size=10m none "$clone/target"
is "a small disk" ".*error: building needs .* only 10 MB are free.* on a larger machine .*" "$(build)"
umount "$clone/target"

toolchain $D/home/rust 1.63.0
toolchain $D/root/.cargo $required.0; chmod 700 $D/root
is "only root's Rust" "root, 8 jobs, $D/root/.cargo/bin/rustc" "$(build HOME=$D/root)"
is "no mirror" ".*error: cannot download .*RUSTUP_DIST_SERVER.*" "$(build RUSTUP_DIST_SERVER=$mirror/absent)"
archive=$D/mirror/dist/rustc-$platform.tar.gz
cp $archive $D/intact; echo >>$archive
is "a damaged download" ".*error: cannot download Rust $required;.*" "$(build)"
cp $D/intact $archive
# rustup leaves this if it has begun to unpack another part before it finds the damage.
setpriv --reuid 61234 --regid 61234 --clear-groups mkdir -p "$clone/target/rust/rustup/toolchains/$required-$platform/lib/rustlib"
own="tester, 8 jobs, $clone/target/rust/rustup/toolchains/$required-$platform/bin/rustc"
is "an old Rust" "$own" "$(build)"
is "the reason" 1 "$(grep -c "Rust 1.63.0 is older than the required $required: downloading" $D/said)"
is "the user's home" ".profile a clone rust" "$(find $D/home -mindepth 1 -maxdepth 1 -printf '%P\n' | LC_ALL=C sort | paste -sd ' ')"
is "files of root" "" "$(find "$clone" -user 0)"
rm -r $D/home/rust
is "a second build" "$own" "$(build RUSTUP_DIST_SERVER=$mirror/absent)"
rm "$clone"/target/rust/rustup/toolchains/*/bin/rustc
shared=$clone/target/rust/rustup/toolchains/$required-$(uname -m)-unknown-linux-musl
install -d -o 61234 "$shared"
is "a toolchain without its compiler" "$own" "$(build)"
is "the toolchain of another platform" yes "$([ -d "$shared" ] && echo yes)"
rm "$clone"/target/rust/rustup/toolchains/*/bin/rustc
chmod a-w "${shared%/*}"
is "a toolchain that cannot be removed" ".*error: cannot remove the unusable toolchain .*-$platform; remove it yourself.*" "$(build)"
rm -r "$clone/target"
is "no Rust" "$own" "$(build)"
is "the reason" 1 "$(grep -c "is not installed: downloading" $D/said)"
umount /sys/fs/cgroup
tally
