#!/usr/bin/env bash
# k3s takes the argument of a component with or without two dashes before it. The migration gives the same settings for both forms.
. "$CHECKS/lib.sh"; . "$here/source.bash"
lab hosts $L 1; k3s_files
echo '{apiVersion: kubelet.config.k8s.io/v1beta1, kind: KubeletConfiguration, maxPods: 250}' >$R/etc/kubelet.yaml
settings() { k3s_node "$@" | kine $K3S/server/db/state.db; migrate --dry-run; report '.settings | del(.["api-audiences", "data-dir"]) | to_entries | map("\(.key)=\(.value)") | join(" ")'; }
while read -r flag value; do
  plain=$(settings $flag $value); [ -n "$plain" ] || broken "$(tail -n 1 $D/said)"
  is "$flag --$value" "$plain" "$(settings $flag --$value)"
done <<'END'
--kubelet-arg config=/etc/kubelet.yaml
--kubelet-arg node-labels=site=a
--kube-controller-manager-arg bind-address=127.0.0.1
--kube-scheduler-arg secure-port=10259
END
tally
