#!/usr/bin/env bash
# A claim whose pathPattern leads to an existing directory gets its files, and its deletion does not erase them.
. "$CHECKS/lib.sh"
. "$here/trees.bash"
up 1
apply <<<'{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: named}, provisioner: rancher.io/local-path,
  volumeBindingMode: WaitForFirstConsumer, parameters: {pathPattern: "{{ .PVC.Namespace }}/{{ .PVC.Name }}"}}'
older=$D/1/storage/default/photos
mkdir -p $older; echo precious >$older/file

for name in photos fresh; do claim $name n1 'storageClassName: named'; bound $name; done
is "the directory" "$older" "$(directory_of photos)"
is "the warning" yes "$(works 'warnings involvedObject.name=photos | grep "DirectoryAdopted: .* existed before this claim"')"
kept=$(volume_of photos) fresh=$(directory_of fresh)
echo written >$fresh/file

k delete pvc photos fresh >/dev/null
is "the erasure of a directory that skiff has made" yes "$(works test ! -e $fresh)"
is "warnings about it" "" "$(warnings involvedObject.name=fresh)"
within 60 '[ "$(field $kept .status.phase)" = Released ]'
is "the other volume" "Released Retain" "$(field $kept .status.phase) $(field $kept .spec.persistentVolumeReclaimPolicy)"
is "the older file" precious "$(cat $older/file)"
tally
