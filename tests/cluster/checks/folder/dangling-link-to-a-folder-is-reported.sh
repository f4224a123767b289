#!/usr/bin/env bash
# A file moves into a folder that is linked with a wrong path. Like a dangling link to a file, this is reported and deletes nothing.
. "$CHECKS/lib.sh"
up 1 --disable-agent; M=$D/1/server/manifests
echo '{apiVersion: v1, kind: ConfigMap, metadata: {name: app}}' >$M/app.yaml
within 30 k get configmap app || broken "the manifest is not applied"
mkdir $D/apps; ln -s $D/aps $M/apps; mv $M/app.yaml $D/apps/
within 40 '! k get configmap app'
is "the object" app "$(field cm/app .metadata.name)"
is "the link's Addon" Failed "$(field addons '.items[?(@.spec.source=="apps")].status.result' -n kube-system)"
tally
