#!/usr/bin/env bash
# A namespace is deleted by mistake, and its owner goes back to the snapshot from before. The claim is Bound again, and gets its data back
# without a command. `skiff volume undelete` can be repeated after a refusal.
. "$CHECKS/lib.sh"
. "$CHECKS/copies/trees.bash"
up 1
k create namespace shop >/dev/null; ns=shop; filled data n1 orders; dir=$(directory_of data)
must on 1 skiff snapshot save --name before --kubeconfig $D/kc
k delete namespace shop >/dev/null; await "the deletion" '[ -z "$(k get pv -o name)" ]'; [ ! -e $dir ] || broken "the directory has stayed"
lab stop $L 1; must on 1 skiff snapshot restore $D/1/server/snapshots/before-* -d $D/1; lab start $L 1
within 90 test -e $dir/note; is "the data after the restore" orders "$(cat $dir/note)"

k delete pods --all >/dev/null; k delete pvc data >/dev/null; await "the deletion" '[ -z "$(k get pv -o name)" ]'
k create quota none --hard persistentvolumeclaims=0 >/dev/null
await "the quota" '[ "$(field quota/none .status.used.persistentvolumeclaims)" = 0 ]'
is "undelete against a quota" fails "$(outcome volume undelete shop/data)"
k delete quota none >/dev/null; is "the same command again" succeeds "$(outcome volume undelete shop/data)"
is "the data after it" orders "$(cat $dir/note)"
is "the claim" yes "$(works '[ "$(field pvc/data .status.phase)" = Bound ]')"
tally
