# shellcheck shell=bash
# $D/upgrade stands in for the installer. It adds "NODE STEP" to $D/calls, downloads while $D/slow exists, and installs nothing.
cat >$D/upgrade <<END
#!/bin/sh
echo "n\$(ip -o -4 address show eth0 | sed -n '1s,.*198\.18\.0\.\([0-9]*\)/.*,\1,p') \$1" >>$D/calls
while [ \$1 = download ] && [ -e $D/slow ]; do sleep 0.2; done
[ \$1 = download ] || { echo 'not ready within 120 s: rolled back'; exit 1; }
END
chmod +x $D/upgrade; : >$D/calls; export SKIFF_UPGRADE_COMMAND=$D/upgrade

# plan [FIELDS]: a Plan for all nodes, with a version that none has.
plan() {
  within 20 k get plans || broken "Plans are not served"
  apply <<<"{apiVersion: upgrade.cattle.io/v1, kind: Plan, metadata: {name: all, namespace: kube-system},
    spec: {version: v9.0.0+skiff9.0.0, nodeSelector: {}, ${1:-}}}"
}
progress() { k -n kube-system get plan all --no-headers | tr -s ' ' | cut -d ' ' -f 3-; }
called() { grep -qx "$1 $2" $D/calls; }   # called NODE STEP
# deployment NAME [FIELDS OF THE POD]
deployment() {
  apply <<<"{apiVersion: apps/v1, kind: Deployment, metadata: {name: $1}, spec: {selector: {matchLabels: {app: $1}}, template: {metadata: {labels: {app: $1}},
    spec: {terminationGracePeriodSeconds: 30, containers: [{name: c, image: 'busybox:lab', command: [sh, -c, 'trap exit TERM; sleep 1d & wait']}], ${2:-}}}}}"
  k rollout status deployment/$1 --timeout 60s >/dev/null || broken "$1 does not start"
}
