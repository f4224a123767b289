#!/usr/bin/env bash
# `skiff install` with flags keeps the address of the releases, but not a key or a folder that this run replaces.
# Afterwards a Plan refuses releases with the former key, and does not report success for a binary that the service no longer runs.
. "$CHECKS/lib.sh"; . "$here/machine.bash"; . "$here/release.bash"

openssl ecparam -genkey -name prime256v1 -noout | openssl pkey -pubout -out $site/other.pem || broken "no second key"

cases systemd <<'END'
booted; new=v9.0.0+skiff9.0.0; flags='server --disable-agent --write-kubeconfig /root/kc'
httpd -p 127.0.0.1:8080 -h /site; version v1
first() {
  SKIFF_INSTALL_URL=http://127.0.0.1:8080 SKIFF_INSTALL_PUBLIC_KEY=/site/key.pem SKIFF_INSTALL_SCRIPT=/site/$new/install.sh install_version v1 $flags
}
# As the node runs it: with the variables of the service.
step() (set -a; . /etc/skiff/skiff.env; "${SKIFF_UPGRADE_COMMAND:?is not set}" $1 $new)

first && step download && SKIFF_INSTALL_PUBLIC_KEY=/site/other.pem skiff install $flags || exit
is "a release with the former key" "[1-9].*" "$(said step download)"

mkdir -p /opt/bin; first && SKIFF_INSTALL_BIN_DIR=/opt/bin install_version v1 $flags || exit
is "an installation after the binary has moved" "[1-9].*|0 .* skiff v9.*" "$(said step install) $(/opt/bin/skiff --version)"
END
