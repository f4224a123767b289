#!/usr/bin/env bash
# skiff stops. The write that gives its lease back is the last request that reaches a server. The pod keeps running.
. "$CHECKS/lib.sh"
. "$CHECKS/failover/site.bash"
machines 'server server witness agent' --failover
workload StatefulSet db 4; first=$(processes db)
within 60 has_lease 4 'Held default/db-0' || wrong "the lease is $(lease 4)"

# A webhook mutes the node during that write. TCP's bare acknowledgements still pass, so that the answer arrives.
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=hook -addext subjectAltName=IP:198.18.0.254 \
  -addext basicConstraints=CA:FALSE -keyout $D/hook.key -out $D/hook.crt 2>/dev/null
on 4 nft 'add table inet mute; add chain inet mute out { type filter hook output priority 0; }' || broken "no table"
cat >$D/mute <<END
jq -e '.name == "n4" and (.object.metadata.annotations["failover.skiff.io/lease"] | fromjson.state == "Idle")' &&
  ip netns exec lab-$L-4 nft add rule inet mute out tcp dport 6443 meta length gt 80 drop && touch $D/was-muted
END
cat $D/hook.crt $D/hook.key >$D/hook.pem; background 0 python3 $CHECKS/k3s/webhook.py 8443 $D/hook.pem sh $D/mute
apply <<END
{apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingWebhookConfiguration, metadata: {name: mute}, webhooks: [{name: mute.lab.test,
  sideEffects: None, admissionReviewVersions: [v1], rules: [{apiGroups: [''], apiVersions: [v1], resources: [nodes], operations: [UPDATE]}],
  clientConfig: {caBundle: $(base64 -w0 $D/hook.crt), url: 'https://198.18.0.254:8443/'}}]}
END
is_called_by() { admin_host=$1 k label node n1 probe=1 --dry-run=server 2>&1 | grep 'the webhook was called'; }
within 30 'is_called_by 1 && is_called_by 2' || broken "the webhook is not called: $(tail -n 1 $D/background.log)"

# With only one server in reach, no second copy of the write can answer first with a conflict.
on 4 ip route add unreachable 198.18.0.2 || broken "no route"
kill -TERM "$(pid 4)"
has_given_back_while_muted() {
  [ -e $D/was-muted ] || return
  within 3 has_lease 4 Idle && return
  # After a conflict, the node has to be heard once more.
  rm $D/was-muted; on 4 nft flush chain inet mute out; false
}
within 15 has_given_back_while_muted || wrong "the lease is $(lease 4), and the node is not muted"
sleep 20
is "the pod" "$first" "$(processes db)"
is "resets" '' "$(resets)"
tally
