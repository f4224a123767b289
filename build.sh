#!/bin/sh
# Builds the static binary with skiff's shim in it, and prints its path. Requires cargo, a C compiler, make and protoc, which
# `./install.sh build` sets up first. `./build.sh shim` builds only the shim in src/node/shim.
#
# Variables:
#   SKIFF_BUILD_UNTRAINED   "false": build as for a release, with link-time and profile-guided optimization. That takes
#                           several times as long, and requires curl with HTTP/2 and the compiler's llvm-profdata
#   SKIFF_BUILD_PROFILE     absolute path of the profile for such a build; it is recorded first if it does not exist.
#                           With only this variable and no llvm-profdata, the build has link-time optimization alone
#   SKIFF_BUILD_TARGET      Rust target to build for (default: this machine)
#   SKIFF_BUILD_RUSTFLAGS   additional compiler flags
set -eu
cd "$(dirname -- "$0")"

say() { printf '[skiff] %s\n' "$*" >&2; }
fail() { say "error: $*"; exit 1; }

host=$(rustc -vV | sed -n 's/^host: //p')
target=${SKIFF_BUILD_TARGET:-$host}
target_dir=${CARGO_TARGET_DIR:-$PWD/target}
trained=$target_dir/trained
# jemalloc refuses to start with larger pages than it was built for, and aarch64 kernels use up to 64 KiB.
case $target in aarch64*) export JEMALLOC_SYS_WITH_LG_PAGE="${JEMALLOC_SYS_WITH_LG_PAGE:-16}" ;; esac
# LLVM inlines once before it reads the profile, also in cold code. A profile fits only builds with the same threshold.
little_early_inlining="-C llvm-args=-preinline-threshold=15"

is_for_release() {
    case ${SKIFF_BUILD_UNTRAINED:-} in
    true | 1) return 1 ;;
    "") [ -n "${SKIFF_BUILD_PROFILE:-}" ] ;;
    esac
}

# Prints the compiler flags of a static binary.
static_flags() {
    flags="-C target-feature=+crt-static${SKIFF_BUILD_RUSTFLAGS:+ $SKIFF_BUILD_RUSTFLAGS}"
    # With full RELRO, rustc calls each function of another crate through a table. The linker still protects all tables.
    flags="$flags -C relro-level=partial -C link-arg=-Wl,-z,now"
    # Above 16 MB of code, GNU ld drops the Thumb bit of glibc's IFUNC resolvers, and the binary crashes at its start.
    case $target in
    arm*) flags="$flags -C link-arg=-B$(rustc --print sysroot)/lib/rustlib/$host/bin/gcc-ld -C link-arg=-fuse-ld=lld" ;;
    esac

    # Identical code folding and packed relocations, if the linker supports them: a tenth smaller.
    probe=$(mktemp -d)
    smaller="-C link-arg=-Wl,--icf=all,-z,pack-relative-relocs"
    # shellcheck disable=SC2086 # word splitting intended
    if [ "$target" = "$host" ] && echo 'fn main() {}' | rustc $flags $smaller -o "$probe/linked" - 2>/dev/null && "$probe/linked"; then
        flags="$flags $smaller"
    fi
    rm -rf "$probe"
    printf '%s\n' "$flags"
}

# Prints the llvm-profdata of the compiler's LLVM version, which its profiles require.
profile_merger() {
    llvm=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
    for tool in "$(rustc --print sysroot)/lib/rustlib/$host/bin/llvm-profdata" "llvm-profdata-$llvm" llvm-profdata; do
        if "$tool" --version 2>/dev/null | grep -q "LLVM version $llvm\."; then echo "$tool"; return; fi
    done
    return 1
}

# Builds skiff's binary with the compiler flags $1 in the directory $2.
build() {
    # An explicit target keeps procedural macros dynamic, which crt-static would break.
    RUSTFLAGS=$1 cargo build --profile "$cargo_profile" --locked --target "$target" --target-dir "$2" --bin skiff \
        ${link_level:+--config "profile.dist.package.skiff.opt-level=$link_level"}
}

# Builds the shim, and prints its path. The arguments are a command that runs cargo.
build_shim() {
    # Each pod has a shim, and each shim would keep its own copy of the relocated tables.
    RUSTFLAGS="$flags -C relocation-model=static" "$@" cargo build --manifest-path src/node/shim/Cargo.toml --release --locked --target "$target" --target-dir "$target_dir/shim" >&2 || return
    printf '%s\n' "$target_dir/shim/$target/release/containerd-shim-runc-v2"
}

# Builds an instrumented binary, runs it under load and writes the profile to $1.
train() {
    merger=$(profile_merger) || fail "profile-guided builds require llvm-profdata: run 'rustup component add llvm-tools'"
    curl --version 2>/dev/null | grep -q HTTP2 || fail "profile-guided builds require curl with HTTP/2"
    say "building twice, for profile-guided optimization"

    rm -rf "$trained/raw"
    # Not static: the profiling runtime needs symbols that a static C library lacks.
    build "-C profile-generate=$trained/raw $little_early_inlining --cfg skiff_instrumented" "$trained"
    LLVM_PROFILE_FILE=$trained/raw/%p.profraw sh benches/train.sh "$trained/$target/dist/skiff"
    "$merger" merge -o "$1" "$trained"/raw/*.profraw
}

flags=$(static_flags)
case ${1:-} in
"") ;;
shim) build_shim; exit ;;
*) fail "unknown argument '$1'; see the top of $0" ;;
esac

cargo_profile=release link_level=''
# Cargo would fill target/dist, which release.sh publishes, with the macros and build scripts of this profile.
if is_for_release; then cargo_profile=dist target_dir=$target_dir/optimized; fi

recorded=${SKIFF_BUILD_PROFILE:-$trained/new.profdata}
if is_for_release && [ "$target" != "$host" ] && [ ! -f "${SKIFF_BUILD_PROFILE:-}" ]; then
    say "a binary for $target cannot be trained on this machine: building without a profile"
elif is_for_release && [ -z "${SKIFF_BUILD_UNTRAINED:-}" ] && [ ! -f "$recorded" ] && ! profile_merger >/dev/null; then
    say "llvm-profdata is missing: building without a profile; 'rustup component add llvm-tools' makes the binary faster"
elif is_for_release; then
    # With a profile, this level optimizes hot code for speed and cold code for size.
    link_level=2
    mkdir -p "$trained"
    [ -f "${SKIFF_BUILD_PROFILE:-}" ] || train "$recorded" >&2

    # Named after its content: cargo rebuilds when the profile changes.
    profile=$trained/$(cksum <"$recorded" | cut -d ' ' -f 1).profdata
    [ -f "$profile" ] || cp "$recorded" "$profile"
    flags="$flags -C profile-use=$profile $little_early_inlining"
fi

# The shim takes the time in which the binary's crates wait for each other. Fewer jobs than cores mean that memory is short.
if ! is_for_release && [ "$(nproc)" -gt 1 ] && [ "${CARGO_BUILD_JOBS:-$(nproc)}" = "$(nproc)" ]; then
    # Ctrl-C ends a pipeline, but no background job. If the shim fails here, it fails again below.
    build_shim nice -n 19 env CARGO_BUILD_JOBS=1 >/dev/null 2>&1 | build "$flags" "$target_dir" >&2
else
    build "$flags" "$target_dir" >&2
fi
binary=$target_dir/$target/$cargo_profile/skiff

# A release gets the shim with its runtime.
if ! is_for_release; then
    shim=$(build_shim)
    sh tools/build/append-shim.sh "$binary" "$shim" "$target_dir/$target/with-shim/skiff"
    binary=$target_dir/$target/with-shim/skiff
fi
printf '%s\n' "$binary"
