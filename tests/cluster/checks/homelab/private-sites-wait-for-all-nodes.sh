#!/usr/bin/env bash
# While a node runs a release that would serve them to everybody, skiff refuses the objects that are meant to keep Ingresses private.
. "$CHECKS/lib.sh"
up
within 30 'field ingressclass/skiff .metadata.annotations | grep -E "servesResources[^,]*true"' || broken "Traefik's resources are not served"

class() { echo "{apiVersion: networking.k8s.io/v1, kind: IngressClass, spec: {controller: $2}, metadata: {name: $1, annotations: {$3}}}"; }
option() { echo "{apiVersion: traefik.io/v1alpha1, kind: TLSOption, metadata: {name: $1}, spec: {clientAuth: {clientAuthType: RequireAnyClientCert}}}"; }
answer() { k apply -f - 2>&1 <<<"$1" | tail -n 1; }
runs() { k patch node old --subresource status -p "{\"status\": {\"nodeInfo\": {\"kubeletVersion\": \"$1\"}}}" >/dev/null || broken; }
guards=("$(class lan skiff.io/ingress 'skiff.io/load-balancer-ips: 198.18.0.201')" "$(class pool skiff.io/ingress 'skiff.io/address-pool: lan')" "$(option default)"
  "{apiVersion: helm.cattle.io/v1, kind: HelmChartConfig, metadata: {name: traefik, namespace: kube-system}, spec: {valuesContent: 'service: {type: ClusterIP}'}}")

apply <<<"$(class earlier skiff.io/ingress 'skiff.io/address-pool: lan')"
apply <<<'{apiVersion: v1, kind: Node, metadata: {name: old}}'
runs v1.36.2+skiff0.4.0
for guard in "${guards[@]}"; do is "$guard" '.*first upgrade all nodes, such as old' "$(answer "$guard")"; done
is "the agreement" '.*first upgrade all nodes.*' "$(k annotate ingressclass skiff ingress.skiff.io/traefik-resources=true 2>&1)"
is "a class that had its address" '.* configured' "$(answer "$(class earlier skiff.io/ingress 'skiff.io/address-pool: other')")"
is "a public class" '.* created' "$(answer "$(class public skiff.io/ingress 'skiff.io/address-pool: nodes')")"
is "another controller's class" '.* created' "$(answer "$(class vpn example.com/vpn 'skiff.io/address-pool: lan')")"
is "the TLSOption of one route" '.* created' "$(answer "$(option one)")"

runs "$(field node/n1 .status.nodeInfo.kubeletVersion)"
for guard in "${guards[@]}"; do is "after the upgrade, $guard" '.* created' "$(answer "$guard")"; done

k -n kube-system patch helmchartconfig traefik --type merge -p 'spec: {valuesSecrets: [{name: values, keys: [v]}]}' >/dev/null || broken
runs v1.36.2+skiff0.4.0
is "a Secret with values" '.*first upgrade all nodes.*' "$(k -n kube-system create secret generic values --from-literal v={} 2>&1)"
is "another Secret" '.* created' "$(k -n kube-system create secret generic other --from-literal v={} 2>&1)"; tally
