#!/usr/bin/env bash
# With a pathPattern, a claim is deleted, and its manifest creates it again at the same path. After the restore of the snapshot from before,
# the claim has its own data, or `skiff status` says that this data is about to be erased.
. "$CHECKS/lib.sh"
. "$CHECKS/copies/trees.bash"
up 1
apply <<<'{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: named}, provisioner: rancher.io/local-path,
  volumeBindingMode: WaitForFirstConsumer, parameters: {pathPattern: "{{ .PVC.Namespace }}/{{ .PVC.Name }}/"}}'
create() { claim data n1 'storageClassName: named'; bound data; echo $1 >$(directory_of data)/note; }
create orders
must on 1 skiff snapshot save --name before --kubeconfig $D/kc
k delete pvc data >/dev/null; await "the deletion" '[ -z "$(k get pv -o name)" ]'; create empty-database
lab stop $L 1; must on 1 skiff snapshot restore $D/1/server/snapshots/before-* -d $D/1; lab start $L 1
await "the server" 'k get pvc data'
is_told() { problems | grep -v ClaimsNotBackedUp | grep -F default/data; }
within 40 'grep -x orders $(directory_of data)/note || is_told' && right "the claim has its data, or the status names it"
volume list; problems; volume undelete default/data
wrong "a pod finds '$(first_sight data note)', the claim's own data awaits its erasure, and the status says nothing"
