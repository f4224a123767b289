#!/usr/bin/env bash
# A server whose manifests folder is mounted read-only has its packaged components too.
. "$CHECKS/lib.sh"
M=$D/1/server/manifests; mkdir -p $M; echo '{apiVersion: v1, kind: ConfigMap, metadata: {name: app}}' >$M/app.yaml
mount --bind -o ro $M $M || broken "cannot mount"
lab up $L 1 --disable-agent; within 30 k get configmap app || broken "the manifest is not applied"
within 10 'k get storageclass local-path && k get ingressclass skiff' && right "the components are applied"
wrong "no storage class or no ingress class; skiff status ends with: $(on 1 skiff status --data-dir $D/1 | tail -n 1)"
