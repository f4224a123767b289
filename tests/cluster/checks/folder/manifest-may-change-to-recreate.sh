#!/usr/bin/env bash
# The manifests folder takes an edit that `kubectl apply` takes: a Deployment gets the strategy Recreate.
. "$CHECKS/lib.sh"
up 1 --disable-agent; M=$D/1/server/manifests
deployment() {
  echo "{apiVersion: apps/v1, kind: Deployment, metadata: {name: $1}, spec: {${2:-} selector: {matchLabels: {a: $1}},
    template: {metadata: {labels: {a: $1}}, spec: {containers: [{name: c, image: 'busybox:lab'}]}}}}"
}
deployment control | apply; deployment control 'strategy: {type: Recreate},' | k apply -f - >/dev/null || broken "kubectl apply refuses the edit"
deployment app >$M/app.yaml; within 30 k get deploy/app || broken "the manifest is not applied"
deployment app 'strategy: {type: Recreate},' >$M/app.yaml
within 15 '[ $(field deploy/app .spec.strategy.type) = Recreate ]'
is "the strategy" Recreate "$(field deploy/app .spec.strategy.type)"
deployment app >$M/app.yaml
within 15 '[ $(field deploy/app .spec.strategy.type) = RollingUpdate ]'
is "the strategy after it was removed from the file" RollingUpdate "$(field deploy/app .spec.strategy.type)"
tally
