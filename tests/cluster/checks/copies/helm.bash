# A cluster whose Helm Jobs run the real helm, and a chart with a claim. Needs helm.
# The image's script is a stand-in that follows FAILURE_POLICY as klipper-helm does. KLIPPER_ENTRY names the real one instead.
command -v helm >/dev/null || broken "no helm"
cat >$D/entry <<'SHELL'
#!/bin/sh
export HOME=/tmp; [ -e /klipper-entry ] && exec bash /klipper-entry "$@"
verb=$1; shift
remove() { helm uninstall -n $TARGET_NAMESPACE $NAME --wait; }
[ $verb = delete ] && { remove; exit 0; }
base64 -d /chart/$NAME.tgz.base64 >/tmp/chart.tgz; for file in /config/*.yaml; do [ -e $file ] && set -- "$@" -f $file; done
if [ "$(helm status -n $TARGET_NAMESPACE $NAME -o json | jq -r .info.status)" = failed ]; then
  case ${FAILURE_POLICY:-reinstall} in
  reinstall) remove ;;
  retry) helm upgrade --install "$@" $NAME /tmp/chart.tgz; exit 0 ;;
  *) exit 1 ;;
  esac
fi
exec helm upgrade --install "$@" $NAME /tmp/chart.tgz
SHELL
chmod +x $D/entry; mkdir -p $D/diary/templates; echo '{apiVersion: v2, name: diary, version: 1.0.0}' >$D/diary/Chart.yaml
cat >$D/diary/templates/all.yaml <<'YAML'
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: {{ .Release.Name }}}
spec: {accessModes: [{{ .Values.mode | default "ReadWriteOnce" }}], resources: {requests: {storage: 1Mi}}}
---
apiVersion: v1
kind: Service
metadata: {name: {{ .Release.Name }}}
spec:
  ports:
  - port: {{ .Values.port }}
---
apiVersion: v1
kind: Pod
metadata: {name: {{ .Release.Name }}}
spec:
  terminationGracePeriodSeconds: 0
  volumes: [{name: d, persistentVolumeClaim: {claimName: {{ .Release.Name }}}}]
  containers: [{name: c, image: "busybox:lab", command: [sleep, 1d], volumeMounts: [{name: d, mountPath: /data}]}]
YAML
archive=$(tar -C $D -cz diary | base64 -w0)
files=("$(command -v helm)=/usr/bin/helm" "$(command -v jq)=/usr/bin/jq" "$D/entry=/usr/bin/entry")
[ -n "${KLIPPER_ENTRY:-}" ] && files+=("$KLIPPER_ENTRY=/klipper-entry" "$(command -v bash)=/usr/bin/bash")
mkimage helm:lab $D/helm.tar "${files[@]}" >/dev/null || broken
lab hosts $L 1; lab image $L $D/helm.tar; up 1 --helm-job-image helm:lab; within 30 k get helmcharts || broken "no HelmCharts"

chart() {   # chart NAME VALUES [FIELDS OF THE SPEC]
  apply <<<"{apiVersion: helm.cattle.io/v1, kind: HelmChart, metadata: {name: $1, namespace: kube-system}, spec: {targetNamespace: default,
    podSecurityContext: {runAsUser: 1000}, chartContent: '$archive', valuesContent: '{$2}', ${3:-}}}"
}
revisions() { k get secrets -l "owner=helm,name=$1,status=$2" -o name | wc -l; }   # revisions NAME STATUS
serves_on() { [ "$(field service/$1 '.spec.ports[0].port')" = $2 ] && [ "$(field job/helm-install-$1 .status.succeeded -n kube-system)" = 1 ]; }
kept() { [ -n "$(find $D/1 -name page-one -not -path '*/pods/*' -not -path '*/.deleted-*' 2>/dev/null)" ]; }
