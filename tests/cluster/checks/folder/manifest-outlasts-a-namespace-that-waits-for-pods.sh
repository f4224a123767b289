#!/usr/bin/env bash
# A Namespace that is being deleted keeps its other objects until its pods are gone. A file that is applied in that time
# creates these objects again too.
. "$CHECKS/lib.sh"
up 1 --disable-agent; M=$D/1/server/manifests
echo '{apiVersion: v1, kind: Namespace, metadata: {name: app}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: settings, namespace: app}}' >$M/app.yaml
within 30 'k -n app get configmap settings && k -n app get sa default' || broken "the manifest is not applied"
# The finalizer makes the pod take some seconds to stop.
apply <<<'{apiVersion: v1, kind: Pod, metadata: {name: slow, namespace: app, finalizers: [example.com/slow]},
  spec: {containers: [{name: c, image: "busybox:lab"}]}}'
k delete namespace app --wait=false >/dev/null; echo '# Apply this again.' >>$M/app.yaml
within 20 '[ "$(field addon/app .status.result -n kube-system)" = Failed ]' || broken "the file is not applied again"
k -n app patch pod slow --type merge -p '{"metadata":{"finalizers":null}}' >/dev/null
within 75 '[ "$(field addon/app .status.result -n kube-system)" = Applied ]' || broken "the Namespace is not created again"
within 10 k -n app get configmap settings
verdict $? "the Addon is Applied, and the Namespace has these ConfigMaps: $(field configmaps '.items[*].metadata.name' -n app)"
