#!/usr/bin/env bash
# Without a terminal, skiff-uninstall.sh needs --yes to erase a volume or a snapshot.
. "$CHECKS/lib.sh"; . "$CHECKS/install/machine.bash"; here=$CHECKS/install
cases systemd <<'END'
booted; data=/var/lib/skiff; file=$data/storage/pvc-01234567-89ab-cdef-0123-456789abcdef_default_db/rows
start() { /new/skiff install server --disable-agent --write-kubeconfig /root/kc >/dev/null && mark; }
start || exit
put $file
is "with a volume" "1 .*add --yes.* mine configmap/mine" "$(said skiff-uninstall.sh) $(cat $file) $(marked)"
rm -r ${file%/*}; skiff snapshot save --kubeconfig /root/kc || exit
is "with a snapshot" "1 .*add --yes.* configmap/mine" "$(said skiff-uninstall.sh) $(marked)"
is "with consent" "0 .* " "$(said skiff-uninstall.sh --yes) $(files $data 2>/dev/null)"

start || exit
is "the command without either" "1 .*add --yes.*" "$(said skiff uninstall)"
is "the script without either" "0 .* " "$(said skiff-uninstall.sh) $(files $data 2>/dev/null)"
END
