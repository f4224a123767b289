#!/usr/bin/env bash
# Builds a release into a directory that a web server can publish as it is. See docs/development/releasing.md.
#
#   ./release.sh [OPTION...]
#
#   --arch ARCH           build for x86_64, aarch64 or armv7; may be repeated (default: each for which this machine has the tools)
#   --binary ARCH=FILE    package a binary that was built from this commit instead of building it
#   --shim ARCH=FILE      likewise for skiff's shim; with --binary and without this, the release has only containerd's
#   --profile ARCH=FILE   optimize with the profile of a release, to reproduce its binary; with --binary, only publish it
#   --runtime ARCH=DIR    append containerd, crun, runc and nft from the root file system in DIR, which tools/runtime-root.sh
#                         makes, to the binary; also make a bundle, packages, and a container image if DIR has BusyBox
#   --images ARCH=DIR     add the image archives in DIR to the bundle
#   --url URL             address at which the directory will be published; written into install.sh
#   --key FILE            private key (ECDSA or RSA, PEM) that signs the release; its public key is written into install.sh
#   --channel NAME        point a channel at this version; may be repeated (default: stable and latest, unless they have a newer one)
#   --sizes any           ignore the limits on sizes, for a trial with a binary that is not optimized as a release is
#   --out DIR             output directory (default: target/dist)
set -euo pipefail
shopt -s nullglob inherit_errexit
export LC_ALL=C
umask 022

say() { printf '[release] %s\n' "$*" >&2; }
fail() { say "error: $*"; exit 1; }

here=$(cd "$(dirname "$0")" && pwd)
binary_bytes_max=60000000 whole_bytes_max=90000000 download_bytes_max=56000000
declare -A rust_target=([x86_64]=x86_64-unknown-linux-gnu [aarch64]=aarch64-unknown-linux-gnu [armv7]=armv7-unknown-linux-gnueabihf)
declare -A gnu_target=([x86_64]=x86_64-linux-gnu [aarch64]=aarch64-linux-gnu [armv7]=arm-linux-gnueabihf)
declare -A binaries=() shims=() profiles=() runtimes=() images=()
channels=() url='' key='' out=$here/target/dist version=''

cross_tools() { echo "${gnu_target[$1]}-gcc, qemu-user and 'rustup target add ${rust_target[$1]}'"; }
can_build() {
  [ "$1" != "$(uname -m)" ] || return 0
  command -v "${gnu_target[$1]}-gcc" >/dev/null && command -v "qemu-${gnu_target[$1]%%-*}" >/dev/null &&
    [ -d "$(rustc --print target-libdir --target "${rust_target[$1]}")" ]
}

has_options() { [ -n "${runtimes[$1]:-}${profiles[$1]:-}${images[$1]:-}${shims[$1]:-}" ]; }

choose_architectures() {
  local arch published
  for arch in x86_64 aarch64 armv7; do
    if can_build $arch; then binaries[$arch]=''; continue; fi
    ! has_options $arch || fail "building for $arch requires $(cross_tools $arch)"
    # Its machines follow the channels, and would find no file.
    published=("$out"/*/skiff-$arch.g[z])
    [ ${#published[@]} = 0 ] || fail "$out has releases for $arch, which requires $(cross_tools $arch); to leave it out, name the others with --arch"
    say "leaving out $arch, which requires $(cross_tools $arch)"
  done
  [ ${#binaries[@]} -gt 0 ] || fail "this machine can build for none of the architectures"
}

read_options() {
  local arch
  while [ $# -gt 0 ]; do
    case $1 in -h | --help) sed -n '2,/^set /s/^# \{0,1\}//p' "$0"; exit ;; esac
    [ $# -ge 2 ] || fail "$1 requires a value; see --help"
    arch=${2%%=*}
    case $1 in --arch | --binary | --shim | --profile | --runtime | --images)
      [[ $arch && ${rust_target[$arch]:-} ]] || fail "$1: expected x86_64, aarch64 or armv7, not '$arch'"
      [[ $1 = --arch || -e ${2#*=} ]] || fail "$1: ${2#*=} does not exist" ;;
    esac
    case $1 in
    --arch) binaries[$arch]='' ;;
    --binary) binaries[$arch]=${2#*=} ;;
    --shim) shims[$arch]=${2#*=} ;;
    --profile) profiles[$arch]=${2#*=} ;;
    --runtime) runtimes[$arch]=${2#*=} ;;
    --images) images[$arch]=${2#*=} ;;
    --url) url=${2%/} ;;
    --key) key=$2 ;;
    --channel) [[ $2 =~ ^[a-z0-9][a-z0-9.-]*$ ]] || fail "--channel: invalid name '$2'"; channels+=("$2") ;;
    --sizes)
      [ "$2" = any ] || fail "--sizes: expected any, not '$2'"
      binary_bytes_max=$((1 << 40)) whole_bytes_max=$((1 << 40)) download_bytes_max=$((1 << 40)) ;;
    --out) out=$2 ;;
    *) fail "unknown option $1; see --help" ;;
    esac
    shift 2
  done
  [ ${#binaries[@]} -gt 0 ] || choose_architectures
  for arch in "${!rust_target[@]}"; do
    [[ -v binaries[$arch] ]] || ! has_options "$arch" || say "ignoring the options for $arch, which neither --arch nor --binary names"
  done
  [[ -z $url || $url =~ ^https?://[][A-Za-z0-9._~:/%+-]+$ ]] || fail "--url: expected https://HOST/PATH, not '$url'"
  command -v libdeflate-gzip >/dev/null || fail "libdeflate-gzip is missing; install libdeflate-tools"
  [ -z "$key" ] || openssl dgst -sha256 -sign "$key" /dev/null >/dev/null 2>&1 || fail "--key: $key is not an ECDSA or RSA private key"
}

# Runs the remaining arguments, which build a program and print its path, with the settings for the architecture $1.
build() (
  [ -z "$(git -C "$here" status --porcelain)" ] || fail "the checkout has uncommitted changes; commit them first"
  target=${rust_target[$1]}
  if [ "$1" != "$(uname -m)" ]; then
    compiler=${gnu_target[$1]}-gcc variable=${target//-/_}
    can_build "$1" || fail "building for $1 requires $(cross_tools "$1")"
    export "CARGO_TARGET_${variable^^}_LINKER=$compiler" "CC_$variable=$compiler"
  fi
  # install.sh would build as that user, who cannot write to this script's directories.
  unset SUDO_USER
  export SKIFF_BUILD_RUSTFLAGS="--remap-path-prefix=$here=/skiff --remap-path-prefix=${CARGO_HOME:-$HOME/.cargo}=/cargo"
  SKIFF_GIT_COMMIT=$(git -C "$here" rev-parse HEAD) SKIFF_BUILD_DATE=$(date -u -d "@$SOURCE_DATE_EPOCH" +%FT%TZ) \
    SKIFF_BUILD_PROFILE=$work/release/skiff-$1.profdata SKIFF_BUILD_TARGET=$target "${@:2}"
)

# Prints the shared libraries that the file $1 needs directly.
needed() { { readelf -d "$1" 2>/dev/null || true; } | sed -n 's/.*(NEEDED).*\[\(.*\)\]/\1/p'; }

# Checks that the binary for $1 is static and small enough, and runs it, under qemu if necessary, for its version.
check_binary() {
  local file=$work/release/skiff-$1 emulator=() found
  [ -z "$(needed "$file")" ] || fail "the binary for $1 is not static; build it with './install.sh build'"
  [ "$(stat -c %s "$file")" -le $binary_bytes_max ] || fail "the binary for $1 is larger than $binary_bytes_max bytes"
  [ "$1" = "$(uname -m)" ] || emulator=("qemu-${gnu_target[$1]%%-*}")
  [ ${#emulator[@]} = 0 ] || command -v "${emulator[0]}" >/dev/null || fail "checking the binary for $1 requires ${emulator[0]}; install qemu-user"
  found=$("${emulator[@]}" "$file" --version) || fail "the binary for $1 does not run"
  [[ $found =~ ^skiff\ v[A-Za-z0-9.+-]+$ ]] || fail "the binary for $1 is not skiff: its version is '$found'"
  [[ -z $version || $found = "skiff $version" ]] || fail "the binary for $1 is $found, but another is $version"
  version=${found#skiff }
}

processor() { { readelf -h "$1" 2>/dev/null || true; } | sed -n 's/^ *Machine: *//p'; }

# Puts the shim for $1 into the release, and sets shim_option for the scripts that describe and embed it.
add_shim() {
  local file=$work/release/skiff-shim-$1 shim=${shims[$1]:-}
  shim_option=()
  [ -n "$shim" ] || [ -n "${binaries[$1]}" ] || shim=$(build "$1" "$here/build.sh" shim)
  [ -n "$shim" ] || { say "no --shim for $1: pods will use containerd's shim"; return; }

  install "$shim" "$file"
  [ -z "$(needed "$file")" ] || fail "the shim for $1 is not static; build it with './build.sh shim'"
  [ "$(processor "$file")" = "$(processor "$work/release/skiff-$1")" ] || fail "the shim for $1 is for another architecture"
  shim_option=(--shim "$file")
}

embed_runtime() {
  local file=$work/release/skiff-$1
  python3 -B "$here/.ci/runtime.py" --arch "$1" --root "${runtimes[$1]}" "${shim_option[@]}" "$file"
  [ "$(stat -c %s "$file")" -lt $whole_bytes_max ] || fail "the file for $1 has $whole_bytes_max bytes or more with its runtime"
}

compress() {
  local file=$work/release/skiff-$1
  # Nearly 1 MB less than with gzip -9.
  libdeflate-gzip -12 <"$file" >"$file.gz"
  [ "$(stat -c %s "$file.gz")" -le $download_bytes_max ] || fail "the download for $1 is larger than $download_bytes_max bytes"
}

bundle() {
  local dir=$work/bundle-$1
  install -D "$work/release/skiff-$1" "$dir/skiff"
  cp "$work/release/skiff-$1.licenses.txt" "$dir/licenses.txt"
  [ -z "${images[$1]:-}" ] || install -D -m 644 -t "$dir/images" "${images[$1]}"/*
  (cd "$dir" && tar -c --sort=name --mtime="@$SOURCE_DATE_EPOCH" --owner=0 --group=0 --numeric-owner -- *) |
    gzip -n >"$work/release/skiff-bundle-$1.tar.gz"
}

container_image() {
  [ -f "${runtimes[$1]}/bin/busybox" ] || [ -f "${runtimes[$1]}/usr/bin/busybox" ] ||
    { say "no BusyBox in the --runtime for $1: no container image"; return; }
  python3 "$here/.ci/image.py" --arch "$1" --tag "${version//+/-}" --root "${runtimes[$1]}" \
    --licenses "$work/release/skiff-$1.licenses.txt" "$work/release/skiff-$1" "$work/release/skiff-image-$1.tar"
}

stamp_and_sign() {
  local public=''
  [ -z "$key" ] || public=$(openssl pkey -in "$key" -pubout -outform DER | base64 -w 0)
  sed "s|^release_url=''|release_url='$url'|; s|^release_key=''|release_key='$public'|" "$here/install.sh" >"$work/release/install.sh"
  chmod 755 "$work/release/install.sh"
  (cd "$work/release" && sha256sum -- * >../sha256sum.txt && mv ../sha256sum.txt .)
  [ -n "$url" ] || say "no --url: downloads will require SKIFF_INSTALL_URL"
  [ -n "$key" ] || { say "no --key: downloads will require SKIFF_INSTALL_SKIP_SIGNATURE=true"; return; }
  openssl dgst -sha256 -sign "$key" -out "$work/release/sha256sum.txt.sig" "$work/release/sha256sum.txt"
}

# Whether the channel $1 points to a newer version than this one. For `sort`, `~` marks a pre-release.
is_ahead() {
  local current
  current=$(tr -d ' \r\n' 2>/dev/null <"$out/channels/$1") || return 1
  ! printf '%s\n' "$current" "$version" | sed 's/-/~/' | sort --check=quiet --version-sort
}

move_channels() {
  local channel
  if [ ${#channels[@]} = 0 ]; then
    for channel in stable latest; do
      if is_ahead $channel; then say "$channel stays at a newer version; --channel $channel moves it back"; else channels+=("$channel"); fi
    done
  fi
  for channel in "${channels[@]}"; do echo "$version" >"$out/channels/$channel"; done
  # The script that everybody pipes into a shell does not go back either.
  if [ ! -f "$out/install.sh" ] || ! is_ahead stable; then cp "$out/$version/install.sh" "$out/install.sh"; fi
}

read_options "$@"
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git -C "$here" log -1 --format=%ct)}
export SOURCE_DATE_EPOCH
mkdir -p "$out/channels"
work=$(mktemp -d "$(realpath "$out")/.work.XXXXXX")
trap 'rm -rf "$work"' EXIT
mkdir "$work/release"
for arch in "${!binaries[@]}"; do
  [ -z "${profiles[$arch]:-}" ] || cp "${profiles[$arch]}" "$work/release/skiff-$arch.profdata"
  binary=${binaries[$arch]:-$(build "$arch" "$here/install.sh" build)}
  install -D "$binary" "$work/release/skiff-$arch"
  python3 "$here/.ci/executable.py" "$work/release/skiff-$arch"
  check_binary "$arch"
  [ ! -e "$out/$version" ] || fail "$out/$version exists; increase the version in Cargo.toml"
  add_shim "$arch"
  python3 "$here/.ci/sbom.py" "${rust_target[$arch]}" "$version" "$work/release/skiff-$arch" "${shim_option[@]}"
  if [ -n "${runtimes[$arch]:-}" ]; then
    # The image has the programs as files, and so gets the binary without them.
    container_image "$arch"
    embed_runtime "$arch"
    bundle "$arch"
    "$here/.ci/packages.sh" "$arch" "$version" "$work/release"
  else
    say "no --runtime for $arch: the binary needs containerd, runc and nft on the machine; no bundle, packages or container image"
  fi
  compress "$arch"
done
stamp_and_sign
mv "$work/release" "$out/$version"
move_channels
echo "$out/$version"
