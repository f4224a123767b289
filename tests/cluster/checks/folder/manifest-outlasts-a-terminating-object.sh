#!/usr/bin/env bash
# A file that is applied while its objects are still being deleted creates them again once they are gone.
. "$CHECKS/lib.sh"
up 1 --disable-agent; M=$D/1/server/manifests
echo '{apiVersion: v1, kind: Namespace, metadata: {name: app}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: settings, namespace: app}}' >$M/app.yaml
within 30 k -n app get configmap settings || broken "the manifest is not applied"
# The finalizer stands for a pod that takes some seconds to stop.
apply <<<'{apiVersion: v1, kind: Secret, metadata: {name: slow, namespace: app, finalizers: [example.com/slow]}}'
k delete namespace app --wait=false >/dev/null; within 30 '! k -n app get configmap settings' || broken "the Namespace is not emptied"
echo '# Apply this again.' >>$M/app.yaml; sleep 5
k -n app patch secret slow --type merge -p '{"metadata":{"finalizers":null}}' >/dev/null
within 75 k -n app get configmap settings
verdict $? "the Addon is $(field addon/app .status.result -n kube-system): $(field addon/app .status.message -n kube-system)"
