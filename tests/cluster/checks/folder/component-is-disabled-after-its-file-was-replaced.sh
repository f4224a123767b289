#!/usr/bin/env bash
# A component is replaced in two steps: a file of its name is copied into the folder, and the server restarts with `--disable`.
# The objects of the component are then deleted.
. "$CHECKS/lib.sh"
up 1 --disable-agent; M=$D/1/server/manifests
echo '{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: mine}, provisioner: example.com/mine}' >$M/local-storage.yaml
within 20 k get storageclass mine || broken "the manifest is not applied"
lab stop $L 1; mapfile -t args <$D/1.args; lab start $L 1 "${args[@]}" --disable local-storage
within 30 k get storageclass mine || broken "the server does not start again"
within 45 '! k get storageclass local-path'
verdict $? "the storage classes are: $(field storageclasses '.items[*].metadata.name')"
