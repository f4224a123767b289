#!/usr/bin/env bash
# The URLs of alerts are secrets. If the installer gets them as arguments, only root can read them afterwards, and the server has them.
. "$CHECKS/lib.sh"; . "$here/machine.bash"
saw=$(machine systemd <<'END'
booted
/new/skiff install server --alert-url http://127.0.0.1:9/s3cret --disable-agent --alert-heartbeat-url=http://127.0.0.1:9/s3cret \
  --write-kubeconfig /root/kc || exit
open=$(find /etc/systemd /etc/skiff /usr/local/bin -type f -perm /044 -exec grep -l s3cret {} +; grep -ls 's3c[r]et' /proc/[0-9]*/cmdline)
echo "RESULT $(skiff alert test --kubeconfig /root/kc 2>&1 | grep -c 'cannot deliver to.*127.0.0.1:9') $(grep -c s3cret /etc/skiff/skiff.env)" $open
END
); echo "$saw"
read -r word tried variables open < <(tail -n 1 <<<"$saw"); [ "$word" = RESULT ] || broken "$(tail -n 1 <<<"$saw")"
is "the server's receiver" 1 "$tried"
is "the variables" 2 "$variables"
is "the files that everybody can read" '' "$open"
tally
