# shellcheck shell=sh
# shellcheck disable=SC2154 # install.sh and rust.sh set the other variables.
# Prepares a machine for a build from source. install.sh sources this file after rust.sh, and provides `say`, `fail`, `have`,
# `transfer` and `install_packages`.

# These figures describe a first build of build.sh. docs/reference/performance.md has the method.
build_cpu_minutes=48
build_disk_mb=2500
toolchain_disk_mb=1000
# The largest compiler process needs the first figure, and the next largest may run beside it.
first_job_mb=2000
further_job_mb=1700

build_elsewhere="run './install.sh build' in a clone on a larger machine with the same architecture, copy the file that it prints \
to $checkout/skiff, and run this again"

# Prints the memory that a build can get, with swap, and within the limits of this process's cgroups.
available_mb() {
    {
        awk '/^(MemAvailable|SwapFree):/ { kb += $2 } END { printf "%.0f\n", kb * 1024 }' /proc/meminfo
        sed -n 's|^0::|/sys/fs/cgroup|p; s|^[0-9]*:memory:|/sys/fs/cgroup/memory|p' /proc/self/cgroup | while read -r cgroup; do
            while [ "$cgroup" != /sys/fs ]; do
                cat "$cgroup/memory.max" "$cgroup/memory.limit_in_bytes" 2>/dev/null || true
                cgroup=${cgroup%/*}
            done
        done
    } | awk '/^[0-9]+$/ && (least == "" || $1 + 0 < least) { least = $1 + 0 } END { printf "%.0f\n", least / 1000000 }'
}

has_built_before() { ls "$target_dir"/*/with-shim/skiff >/dev/null 2>&1; }

# Sets CARGO_BUILD_JOBS to what the memory allows, unless the user has chosen it.
fit_jobs() {
    [ -z "${CARGO_BUILD_JOBS:-}" ] || return 0
    memory_mb=$(available_mb)
    if [ "$memory_mb" -lt $first_job_mb ]; then
        shortage="building needs $first_job_mb MB of memory, and only $memory_mb MB are available"
        # There may be nothing to compile, as when only the settings of an installed node change.
        has_built_before || fail "$shortage; add swap, try anyway with CARGO_BUILD_JOBS=1, or $build_elsewhere"
        say "warning: $shortage"
        memory_mb=$first_job_mb
    fi

    CARGO_BUILD_JOBS=$((1 + (memory_mb - first_job_mb) / further_job_mb))
    [ "$CARGO_BUILD_JOBS" -le "$(nproc)" ] || CARGO_BUILD_JOBS=$(nproc)
    export CARGO_BUILD_JOBS
}

# Fails unless the build directory has room for $1 MB.
require_disk() {
    dir=$target_dir
    while [ ! -d "$dir" ]; do dir=$(dirname -- "$dir"); done
    free_mb=$(stat -f -c '%a %S' "$dir" | awk '{ printf "%.0f\n", $1 * $2 / 1000000 }')
    [ "$free_mb" -ge "$1" ] || fail "building needs $1 MB in $target_dir, and only $free_mb MB are free; free some, or $build_elsewhere"
}

say_cost() {
    case $CARGO_BUILD_JOBS in *[!0-9]* | 0) jobs=$(nproc) ;; *) jobs=$CARGO_BUILD_JOBS ;; esac
    # The crates wait for each other, so more than four jobs gain little.
    minutes=$((build_cpu_minutes * 11 / 10 / (jobs < 4 ? jobs : 4)))
    say "a first build takes about $minutes minutes with $jobs job(s) on cores of 2 GHz," \
        "up to $((first_job_mb + (jobs - 1) * further_job_mb)) MB of memory, and $1 MB of disk in $target_dir"
}

# Prints the platform of this machine's programs, as rustup names it. A 32-bit system may have a 64-bit kernel.
rust_platform() {
    if ldd --version 2>&1 | grep -q musl; then libc=musl; else libc=gnu; fi
    case $(uname -m)-$(getconf LONG_BIT) in
    x86_64-64) echo x86_64-unknown-linux-$libc ;;
    aarch64-64) echo aarch64-unknown-linux-$libc ;;
    aarch64-32 | armv[78]*) echo armv7-unknown-linux-${libc}eabihf ;;
    *) fail "$rust_problem; install Rust $rust_version for this platform" ;;
    esac
}

# Gets a toolchain with rustup, which verifies it. The tests need clippy and rustfmt.
download_rust() {
    say "$rust_problem: downloading Rust $rust_version into $own_rust, which changes no other Rust and no shell profile"
    platform=$(rust_platform)
    have curl || have wget || install_packages 'curl curl curl curl curl'
    advice="check the network and HTTPS_PROXY, name a mirror in RUSTUP_DIST_SERVER, or install Rust $rust_version yourself"

    address=${RUSTUP_UPDATE_ROOT:-${RUSTUP_DIST_SERVER:-https://static.rust-lang.org}/rustup}/dist/$platform/rustup-init
    as_builder mkdir -p "$own_rust"
    rm -f "$own_rust/rustup-init"
    cause=$(transfer "$address" "$own_rust/rustup-init" 2>&1) || fail "cannot download $address ($cause); $advice"
    chmod 0755 "$own_rust/rustup-init"
    give_back_target
    [ "$(head -c 4 "$own_rust/rustup-init" | tail -c 3)" = ELF ] || fail "$address is no program, but perhaps the page of a proxy; $advice"

    # find_rust has found no use for what a failed download has left, and rustup would take it for an installed toolchain.
    remains=$own_rust/rustup/toolchains/$rust_version-$platform
    as_builder rm -rf "$remains" || fail "cannot remove the unusable toolchain $remains; remove it yourself, and try again"
    as_builder env RUSTUP_HOME="$own_rust/rustup" CARGO_HOME="$own_rust/cargo" RUSTUP_INIT_SKIP_PATH_CHECK=yes \
        "$own_rust/rustup-init" -y --quiet --no-modify-path --profile minimal --default-toolchain "$rust_version" \
        --default-host "$platform" --component clippy --component rustfmt >/dev/null || fail "cannot download Rust $rust_version; $advice"
    rm "$own_rust/rustup-init"
    find_rust || fail "the toolchain in $own_rust does not run on this machine; remove it, and install Rust $rust_version yourself"
    say "to use that toolchain yourself, put ${PATH%%:*} into your PATH"
}

# A machine that is too small is refused before anything is installed or downloaded.
set_up_build() {
    [ "$(uname -s)" = Linux ] || fail "skiff builds and runs only on Linux"
    target_dir=${CARGO_TARGET_DIR:-$checkout/target}
    build_as_invoker
    fit_jobs

    if find_rust; then has_rust=true disk_mb=$build_disk_mb; else has_rust=false disk_mb=$((build_disk_mb + toolchain_disk_mb)); fi
    # A build that has begun before has most of its files already.
    for earlier in "$target_dir"/*-linux-*/release; do [ -d "$earlier" ] || require_disk "$disk_mb"; done
    # A release takes several times as long, which build.sh says.
    case ${SKIFF_BUILD_UNTRAINED:-${SKIFF_BUILD_PROFILE:+false}} in '' | true | 1) say_cost "$disk_mb" ;; esac

    install_packages "$build_packages"
    # cargo needs them, and a minimal Debian has none.
    [ -s /etc/ssl/certs/ca-certificates.crt ] || ! have apt-get || install_packages 'update-ca-certificates ca-certificates'
    $has_rust || download_rust
}
