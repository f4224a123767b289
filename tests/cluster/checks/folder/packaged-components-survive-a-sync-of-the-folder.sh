#!/usr/bin/env bash
# The `rsync --delete` of docs/tasks/manifests.md removes the packaged files too. Only `--disable` may delete the objects of a component.
. "$CHECKS/lib.sh"
up 1 --disable-agent; M=$D/1/server/manifests
within 30 'k -n kube-system get service kube-dns && k get ingressclass skiff' || broken "the components are not applied"
mkdir $D/repo; echo '{apiVersion: v1, kind: ConfigMap, metadata: {name: app}}' >$D/repo/app.yaml
rsync -r --delete --exclude '.skiff-*' $D/repo/ $M/ && within 20 k get configmap app || broken "the copy is not applied"
within 40 '! k get storageclass local-path'; sleep 2
is "the DNS Service" kube-dns "$(field service/kube-dns .metadata.name -n kube-system)"
is "the default storage class" local-path "$(field storageclass/local-path .metadata.name)"
is "the ingress class" skiff "$(field ingressclass/skiff .metadata.name)"
is "the ingress's rights" system:skiff:ingress "$(field clusterrolebinding/system:skiff:ingress .metadata.name)"
tally
