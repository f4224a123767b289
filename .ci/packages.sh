#!/usr/bin/env bash
# packages.sh ARCH VERSION DIR - makes a .deb and an .rpm of DIR/skiff-ARCH in DIR, with dpkg-deb and rpmbuild.
#
# They enable no service, since only the administrator knows the role. Removing one stops the containers and erases no data.
set -euo pipefail
arch=$1 dir=$3
sources=$(cd "$(dirname "$0")/.." && pwd)
declare -A debian=([x86_64]=amd64 [aarch64]=arm64 [armv7]=armhf) fedora=([x86_64]=x86_64 [aarch64]=aarch64 [armv7]=armv7hl)
# Both formats sort `~` before the end of a version, as a release candidate needs.
version=$(tr - '~' <<<"${2#v}")
summary='Kubernetes in one binary'
description='A whole cluster for edge machines, IoT gateways and labs, with its container runtime.'

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
root=$work/root

install -D "$dir/skiff-$arch" "$root/usr/bin/skiff"
install -D -m 644 "$dir/skiff-$arch.licenses.txt" "$root/usr/share/doc/skiff/copyright"
mkdir -p "$root/usr/lib/systemd/system" "$root/usr/share/skiff"
for unit in skiff skiff-agent; do
  sed 's|/usr/local/bin/skiff|/usr/bin/skiff|' "$sources/systemd/$unit.service" >"$root/usr/lib/systemd/system/$unit.service"
done
echo 'This file tells the commands install, upgrade and uninstall that a package owns /usr/bin/skiff.' >"$root/usr/share/skiff/package"

# The start of a service can wait for its server, which must not hold up the package manager.
after_upgrade='if [ -d /run/systemd/system ]; then
    systemctl daemon-reload
    systemctl try-restart --no-block skiff.service skiff-agent.service || true
fi'
# An installation by install.sh has units of the same names, and is not the package's to stop.
before_removal='if [ ! -e /etc/systemd/system/skiff.service ] && [ ! -e /etc/systemd/system/skiff-agent.service ]; then
    /usr/bin/skiff killall || echo "skiff: containers may run until the next boot" >&2
    [ ! -d /run/systemd/system ] || systemctl disable --now --quiet skiff.service skiff-agent.service || true
fi'
after_removal='[ ! -d /run/systemd/system ] || systemctl daemon-reload || true'

deb() {
  local control=$work/deb/DEBIAN
  cp -a "$root" "$work/deb"
  mkdir "$control"
  cat >"$control/control" <<END
Package: skiff
Version: $version
Architecture: ${debian[$arch]}
Maintainer: ${SKIFF_BUILD_MAINTAINER:-skiff maintainers}
Installed-Size: $(du -sk --apparent-size "$root" | cut -f1)
Recommends: kmod
Section: admin
Priority: optional
Description: $summary
 $description
END
  # shellcheck disable=SC2016 # the scripts expand it
  {
    printf '#!/bin/sh\nset -e\n[ "$1" = configure ] || exit 0\n%s\n' "$after_upgrade" >"$control/postinst"
    printf '#!/bin/sh\nset -e\n[ "$1" = remove ] || exit 0\n%s\n' "$before_removal" >"$control/prerm"
    printf '#!/bin/sh\nset -e\n%s\n' "$after_removal" >"$control/postrm"
  }
  chmod 755 "$control"/{postinst,prerm,postrm}
  # Most of the file is compressed already.
  dpkg-deb --root-owner-group -Zgzip --build "$work/deb" "$dir/skiff-$arch.deb" >/dev/null
}

rpm() {
  cat >"$work/skiff.spec" <<END
Name: skiff
Version: $version
Release: 1
Summary: $summary
License: Apache-2.0
AutoReqProv: no
Recommends: kmod

%description
$description

%install
cp -a $root/. %{buildroot}

%files
/usr/bin/skiff
/usr/lib/systemd/system/skiff.service
/usr/lib/systemd/system/skiff-agent.service
/usr/share/skiff
%dir /usr/share/doc/skiff
%license /usr/share/doc/skiff/copyright

%post
$after_upgrade

%preun
[ "\$1" = 0 ] || exit 0
$before_removal

%postun
$after_removal
END
  # Stripping, which is one of the steps after %install, would cut off the runtime.
  rpmbuild --quiet -bb --target "${fedora[$arch]}-linux" --dbpath "$work/db" --define "_topdir $work/rpm" --define '__os_install_post %{nil}' \
    --define '_build_id_links none' --define '_binary_payload w6.gzdio' --define '_buildhost skiff' \
    --define 'use_source_date_epoch_as_buildtime 1' --define 'clamp_mtime_to_source_date_epoch 1' \
    --define 'source_date_epoch_from_changelog 0' "$work/skiff.spec" >&2
  mv "$work"/rpm/RPMS/*/*.rpm "$dir/skiff-$arch.rpm"
}

deb
rpm
