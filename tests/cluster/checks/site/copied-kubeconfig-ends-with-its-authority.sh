#!/usr/bin/env bash
# A laptop renews its kubeconfig by itself, and is told in time. A rotation of the CAs locks it out: it cannot trade its certificate for one of the new CA.
. "$CHECKS/lib.sh"
up 1 --disable-agent
said() { local text; text=$("$@" 2>&1); echo "$? $(tr '\n' ' ' <<<"$text")"; }
with() { on 0 env KUBECONFIG=$D/$1.yaml "${@:2}"; }   # with KUBECONFIG COMMAND...
part() { kubectl config view --raw --kubeconfig $1 -o jsonpath="{.users[0].user.client-$2-data}" | base64 -d; }
restart() { lab stop $L 1; lab start $L 1; within 60 k get --raw /readyz || broken "the server does not return"; }

on 1 skiff kubeconfig >$D/first.yaml; with first skiff kubeconfig >$D/second.yaml
is "different keys" 3 "$(for file in $D/{kc,first.yaml,second.yaml}; do part $file key | sha256sum; done | sort -u | wc -l)"
is "the renewed kubeconfig" "0 .*system:admin.*" "$(said with second kubectl auth whoami)"
is "it lasts a year" "0 .*" "$(said openssl x509 -noout -checkend $((364 * 86400)) -in <(part $D/second.yaml certificate))"
on 1 skiff access grant ci -n default --role cluster-admin >$D/ci.yaml
is "somebody who is no administrator" "1 .*" "$(said with ci skiff kubeconfig)"

# The same key with a certificate that has ten days left.
part $D/first.yaml key >$D/key; tls=$D/1/server/tls
openssl req -new -key $D/key -subj /O=system:masters/CN=system:admin |
  openssl x509 -req -CA $tls/client-ca.crt -CAkey $tls/client-ca.key -set_serial 7 -days 10 -extfile <(echo extendedKeyUsage=clientAuth) -out $D/crt 2>/dev/null
cp $D/first.yaml $D/ending.yaml; with ending kubectl config set-credentials n1 --client-certificate $D/crt --embed-certs >/dev/null
is "a certificate that ends soon" "0 warning: .* expires at .*skiff kubeconfig.*" "$(said with ending skiff member list)"
is "a fresh certificate" "0 NAME.*" "$(said with first skiff member list)"

on 1 skiff certificate rotate-ca >/dev/null 2>&1 || broken "no rotation"
is "before the restart" "1 .*restart it first.*" "$(said on 1 skiff kubeconfig)"
restart
is "the old kubeconfig during the rotation" "0 .*" "$(said with first kubectl get namespace default)"
is "its renewal during the rotation" "1 .*run this command on a server.*" "$(said with first skiff kubeconfig)"
on 1 skiff kubeconfig >$D/new.yaml
on 1 skiff certificate rotate-ca --finish >/dev/null 2>&1 || broken "the rotation does not end"
is "its renewal before the last restart" "1 .*run this command on a server.*" "$(said with first skiff kubeconfig)"
restart
is "the old certificate afterwards" "1 .*" "$(said with first kubectl --insecure-skip-tls-verify get namespace default)"
is "the kubeconfig from during the rotation" "0 .*" "$(said with new kubectl get namespace default)"
is "its renewal" "0 .*" "$(said with new skiff kubeconfig)"
tally
