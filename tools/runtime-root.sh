#!/usr/bin/env bash
# runtime-root.sh ARCH DIR [OPTION]... - unpacks Debian's containerd, crun, runc and nft into DIR, for `release.sh --runtime ARCH=DIR`.
#
# ARCH is x86_64, aarch64 or armv7. Needs root and mmdebstrap, which gets the options. Nothing of the packages is run.
# SKIFF_RUNTIME_SUITE names the Debian release. Without it, the script takes forky, which has containerd 2. If that unreleased
# suite cannot be fetched, it says so and takes the stable trixie, which has containerd 1.7.
set -euo pipefail
declare -A debian=([x86_64]=amd64 [aarch64]=arm64 [armv7]=armhf)
[[ $# -ge 2 && $1 && ${debian[$1]:-} ]] || { sed -n '2,/^set /{/^set /d;s/^# \{0,1\}//;p}' "$0"; exit 2; }

# Unpacking leaves dpkg's database empty, and the SBOM takes the versions and the owners of files from there.
# shellcheck disable=SC2016 # the hook's shell expands them
record='for deb in "$1"/var/cache/apt/archives/*.deb; do
  { dpkg-deb --field "$deb"; echo; } >>"$1/var/lib/dpkg/status"
  dpkg-deb --fsys-tarfile "$deb" | tar -t | cut -c2- >"$1/var/lib/dpkg/info/$(dpkg-deb --field "$deb" Package).list"
done'
root=$2
options=(--variant=extract --arch="${debian[$1]}" --skip=check/qemu --extract-hook="$record" "${@:3}"
  "--include=base-files,containerd,crun,runc,nftables,busybox-static,ca-certificates")

[ -z "$(ls -A "$root" 2>/dev/null)" ] || { echo "$root is not empty; name a new directory" >&2; exit 1; }
# A failed attempt leaves files, and only this directory is known to hold nothing else.
mkdir -p "$(dirname "$root")"
work=$(mktemp -d "${root%/}.XXXXXX")
trap 'rm -rf --one-file-system "$work"' EXIT

unpack() {
  if mmdebstrap "${options[@]}" "$1" "$work/$1" >"$work/log" 2>&1; then
    mv -T "$work/$1" "$root" || exit
  else
    echo "cannot fetch Debian's suite $1:" >&2
    grep '^E: ' "$work/log" >&2 || tail "$work/log" >&2
    return 1
  fi
}

if [ -n "${SKIFF_RUNTIME_SUITE:-}" ]; then
  unpack "$SKIFF_RUNTIME_SUITE"
elif ! unpack forky; then
  echo "taking containerd 1.7 from trixie instead; docs/development/releasing.md says what it lacks" >&2
  unpack trixie
fi
