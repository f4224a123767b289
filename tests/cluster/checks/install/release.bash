# shellcheck shell=bash
# A signed release of the version $new in /site of the throw-away root, with its public key in /site/key.pem.
new=v9.0.0+skiff9.0.0; site=$D/root/site; release=$site/$new; mkdir -p $release
for file in $(command -v openssl) $(ldd "$(command -v openssl)" | grep -o '/[^ ]*'); do install -D $file $D/root$file; done
cp "$CHECKS/../../../install.sh" $release/
printf '#!/bin/sh\n[ "$*" != --version ] || exec echo skiff %s\nexec /new/skiff "$@"\n' $new >$release/skiff-"$(uname -m)"
(cd $release && sha256sum install.sh skiff-* >sha256sum.txt) && openssl ecparam -genkey -name prime256v1 -noout -out $D/key &&
  openssl pkey -in $D/key -pubout -out $site/key.pem && openssl dgst -sha256 -sign $D/key -out $release/sha256sum.txt{.sig,} || broken "no release"
