#!/usr/bin/env bash
# runtime-root.sh ARCH DIR [OPTION]... - unpacks Debian's containerd, crun, runc and nft into DIR, for `release.sh --runtime ARCH=DIR`.
#
# ARCH is x86_64, aarch64 or armv7. Needs root and mmdebstrap, which gets the options. Nothing of the packages is run.
# SKIFF_RUNTIME_SUITE (forky) is the Debian release; earlier ones have containerd 1.
set -euo pipefail
declare -A debian=([x86_64]=amd64 [aarch64]=arm64 [armv7]=armhf)
[[ $# -ge 2 && $1 && ${debian[$1]:-} ]] || { sed -n '2,/^set /{/^set /d;s/^# \{0,1\}//;p}' "$0"; exit 2; }

# Unpacking leaves dpkg's database empty, and the SBOM takes the versions and the owners of files from there.
# shellcheck disable=SC2016 # the hook's shell expands them
record='for deb in "$1"/var/cache/apt/archives/*.deb; do
  { dpkg-deb --field "$deb"; echo; } >>"$1/var/lib/dpkg/status"
  dpkg-deb --fsys-tarfile "$deb" | tar -t | cut -c2- >"$1/var/lib/dpkg/info/$(dpkg-deb --field "$deb" Package).list"
done'
mmdebstrap --quiet --variant=extract --arch="${debian[$1]}" --skip=check/qemu --extract-hook="$record" "${@:3}" \
  --include=base-files,containerd,crun,runc,nftables,busybox-static,ca-certificates "${SKIFF_RUNTIME_SUITE:-forky}" "$2"
