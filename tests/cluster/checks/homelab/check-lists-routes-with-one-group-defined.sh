#!/usr/bin/env bash
# Before an upgrade, a cluster has at most the definitions that its owner has applied. `skiff check` lists the routes all the same.
# A server without the ingress stands in for the older release.
. "$CHECKS/lib.sh"
up 1 --disable traefik
found() { on 1 skiff check server --data-dir $D/1 --write-kubeconfig $D/kc 2>&1 | grep -E "Traefik's routes|IngressRoute"; }
is "without definitions" '' "$(found)"

apply <<<'{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition, metadata: {name: ingressroutes.traefik.io},
  spec: {group: traefik.io, scope: Namespaced, names: {plural: ingressroutes, kind: IngressRoute}, versions: [{name: v1alpha1, served: true,
    storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]}}'
within 30 k get ingressroutes || broken "no definition"
apply <<<'{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: private}, spec: {routes: [{match: "Host(`private.test`)"}]}}'
is "with one group" '.*IngressRoute default/private.*' "$(found)"; tally
