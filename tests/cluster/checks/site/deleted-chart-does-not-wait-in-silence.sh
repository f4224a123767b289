#!/usr/bin/env bash
# Without the image of its Job, a HelmChart that has installed nothing is deleted. One with a release says what it waits for, and each way out works.
. "$CHECKS/lib.sh"
. "$CHECKS/copies/helm.bash"
charts() { k -n kube-system get helmcharts -o name | cut -d / -f 2 | xargs; }
is_gone() { ! k -n kube-system get helmchart $1; }
told() { on 1 skiff status -n kube-system | tr -s ' \n' ' '; }

chart never 'port: 80' 'jobImage: "absent:lab"'
is "the install names the image" yes "$(works 'told | grep absent:lab')"
k -n kube-system delete helmchart never --wait=false >/dev/null
is "a chart without a release goes" yes "$(works is_gone never)"

for name in kept manual patient; do chart $name 'port: 80'; done
for name in kept manual patient; do within 120 serves_on $name 80 || broken "$name is not installed"; done
for name in kept manual patient; do chart $name 'port: 80' 'jobImage: "absent:lab"'; done
k -n kube-system delete helmchart --all --wait=false >/dev/null
for name in kept manual patient; do
  is "$name: the status says how to go on" yes "$(works "told | grep 'helm-delete-$name, .*absent:lab.*uninstall $name.*annotate helmchart $name [^ ]*unmanaged=true'")"
done
is "charts that wait" "kept manual patient" "$(charts)"

k -n kube-system annotate helmchart kept helmcharts.helm.cattle.io/unmanaged=true >/dev/null
is "the annotation ends the deletion" yes "$(works is_gone kept)"
on 1 helm -n default uninstall manual >/dev/null
is "an uninstall by hand ends the deletion" yes "$(works is_gone manual)"
mkimage absent:lab $D/absent.tar "${files[@]}" >/dev/null; lab image $L $D/absent.tar
is "the image ends the deletion" yes "$(within 120 is_gone patient && echo yes)"

is "the releases that stay" kept "$(on 1 helm list -q | xargs)"
is "the claims that stay" yes "$(works '[ "$(k get pvc -o name)" = persistentvolumeclaim/kept ]')"
is "the Jobs' rights are gone" yes "$(works '! k get clusterrolebindings -o name | grep system:skiff:helm:')"
tally
