#!/usr/bin/env bash
# `skiff status` reports what components say of their objects, and raises no alarm for Ingresses that are unusual but work.
# A resource of Traefik that is not defined gets a pointer to the docs.
. "$CHECKS/lib.sh"
up; web default web
route() { k create ingress $1 --class skiff --rule "$2" "${@:3}" >/dev/null 2>&1 || broken "no Ingress $1"; }
N=nginx.ingress.kubernetes.io
route redirect 'old.test/*=absent:80' --annotation $N/permanent-redirect=https://new.test
route snippet 'older.test/*=absent:80' --annotation "$N/server-snippet=return 301 https://new.test;"
route partial 'partial.test/*=absent:80' --annotation "$N/configuration-snippet=rewrite ^/old$ /new permanent;"
route tuned 'tuned.test/*=web:80' --annotation $N/proxy-buffering-of-the-future=on
route first 'same.test/*=web:80'; sleep 1; route second 'same.test/*=web:80'
apply <<<"{apiVersion: autoscaling/v2, kind: HorizontalPodAutoscaler, metadata: {name: lost},
  spec: {maxReplicas: 2, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: absent}}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: classless}, spec: {gatewayClassName: absent, listeners: [{name: l, port: 80, protocol: HTTP}]}}
---
{apiVersion: batch/v1, kind: CronJob, metadata: {name: by-hand}, spec: {schedule: '0 0 30 2 *',
  jobTemplate: {spec: {template: {spec: {restartPolicy: Never, containers: [{name: c, image: 'busybox:lab'}]}}}}}}"
serves old.test / 301 && serves older.test / 301 && serves tuned.test || broken "the ingress answers otherwise"

found() { on 1 skiff status --data-dir $D/1 -o json | jq -r '.workloads.problems[] | "\(.chain[0].name):\(.reason)"' | sort | xargs; }
expected='classless:GatewayNotProgrammed lost:AutoscalerInactive partial:ServiceMissing second:Conflict'
within 170 'sleep 3; [[ $(found) = *classless*lost* ]]'
is "the problems" "$expected" "$(found)"
is "an IngressRoute of another version" '.*docs/tasks/traefik.md.*' \
  "$(on 1 skiff kubectl apply -f - 2>&1 <<<'{apiVersion: traefik.io/v1, kind: IngressRoute, metadata: {name: a}}')"
tally
