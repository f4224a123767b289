#!/usr/bin/env bash
# k3s splits each word of its command line that starts with two dashes at the first "=" before it records it. So it records
# `--kubelet-arg --max-pods=250` as three words. The migration gives the same settings as for `--kubelet-arg max-pods=250`.
. "$CHECKS/lib.sh"; . "$here/source.bash"
lab hosts $L 1; k3s_files
settings() { k3s_node "$@" | kine $K3S/server/db/state.db; migrate --dry-run; report '.settings | del(.["api-audiences", "data-dir"]) | to_entries | map("\(.key)=\(.value)") | join(" ")'; }
while read -r flag name value; do
  plain=$(settings $flag $name=$value); [ -n "$plain" ] || broken "$(tail -n 1 $D/said)"
  is "$flag --$name=$value" "$plain" "$(settings $flag --$name $value)"
done <<'END'
--kube-apiserver-arg anonymous-auth false
--kube-apiserver-arg service-account-issuer https://issuer.test
--kubelet-arg max-pods 250
--kubelet-arg node-labels site=a
END
tally
