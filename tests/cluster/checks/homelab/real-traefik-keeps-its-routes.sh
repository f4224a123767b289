#!/usr/bin/env bash
# skiff leaves the routes of a real Traefik alone, and publishes them after its removal only when an administrator agrees.
. "$CHECKS/lib.sh"
up; web default web
k create ingress control --class skiff --rule 'control.test/*=web:80' >/dev/null
apply <<<'{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: site}, spec: {routes: [{match: "Host(`site.test`)", services: [{name: web, port: 80}]}]}}'
serves site.test || broken "the route is not served"

apply <<<'{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: traefik}, spec: {controller: traefik.io/ingress-controller}}'
serves site.test / 404; is "beside Traefik" 404 "$(code site.test)"; is "an Ingress of skiff's class" 200 "$(code control.test)"

k delete ingressclass traefik >/dev/null
is "the event" yes "$(works 'warnings | grep "^site NotServed.*traefik-resources=true"')"
is "after its removal" 404 "$(code site.test)"
is "skiff check" 1 "$(on 1 skiff check server --data-dir $D/1 --write-kubeconfig $D/kc 2>&1 | grep -c 'IngressRoute default/site')"

k annotate ingressclass skiff ingress.skiff.io/traefik-resources=true >/dev/null
serves site.test; is "after the agreement" 200 "$(code site.test)"; tally
