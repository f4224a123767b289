#!/usr/bin/env bash
# The objects of a subfolder that is no longer mounted are kept, also if it was a bind mount from the same file system.
. "$CHECKS/lib.sh"
M=$D/1/server/manifests; mkdir -p $M/apps $D/repo; mount --bind $D/repo $M/apps || broken "cannot mount"
map() { echo "{apiVersion: v1, kind: ConfigMap, metadata: {name: $1}}"; }
map app >$D/repo/app.yaml; map control >$M/control.yaml
up 1 --disable-agent; within 30 k get configmap app control || broken "the manifests are not applied"
umount $M/apps || broken "cannot unmount"
rm $M/control.yaml; within 60 '! k get configmap control' || broken "a removed file deletes nothing"; sleep 3
k get configmap app >/dev/null || wrong "the object of the unmounted subfolder was deleted"; right "the object is kept"
