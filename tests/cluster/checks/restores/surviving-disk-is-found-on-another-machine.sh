#!/usr/bin/env bash
# The disk of a lost server is mounted at another path of a machine with another name. A pod goes on with its present data, and so does
# a claim without a backup. An empty directory displaces no backup, and one from a pathPattern is taken only on request.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
site 1
apply <<<"{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: named}, provisioner: rancher.io/local-path,
  volumeBindingMode: WaitForFirstConsumer, parameters: {pathPattern: '{{ .PVC.Namespace }}/{{ .PVC.Name }}/'}}"
writer db n1; backup db db
filled unsaved n1 only-copy
filled empty n1 saved; backup empty empty; rm $(directory_of empty)/note
claim named n1 'storageClassName: named'; await "the volume" '[ "$(phase pvc/named)" = Bound ]'; echo dear >$(directory_of named)/note
must on 1 skiff snapshot save --kubeconfig $D/kc
writes db; power_off 1; mark db

lab hosts $L 2
must on 2 skiff restore --step snapshot --token $TOKEN --data-dir $D/2 --node-name n2 "${DESTINATION[@]}"
mv $D/1/storage $D/2/storage
lab start $L 2 server --write-kubeconfig $D/kc2 --token $TOKEN --volume-backup-schedule-cron never "${DESTINATION[@]}"
export LAB_KUBECONFIG=$D/kc2; host=2
restore() { on 2 timeout $((100 * SLOWDOWN)) skiff restore --step volumes --data-dir $D/2 --node-name n2 --kubeconfig $D/kc2 2>&1; }
said=$(restore); is "the exit code" 1 $?
is "the question" '.*skiff volume move default/named --to n2.*' "$said"
must volume move named --to n2; must restore

writes db
is "lost lines" 0 "$(lost db)"
is "the other volumes" 'only-copy saved dear' "$(for name in unsaved empty named; do cat $(directory_of $name)/note; done | xargs)"
is "holds" 0 "$(holds)"
tally
