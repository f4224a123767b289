#!/usr/bin/env bash
# Argo CD installs from its own manifest, and syncs plain manifests, a kustomization and a Helm chart from a Git server, also after a restart of skiff.
# ARGOCD names a directory with Argo CD's install.yaml, and archives (*.tar) of its own image and of Redis. The check needs git.
. "$CHECKS/lib.sh"
[ -e "${ARGOCD:-}/install.yaml" ] || skipped "ARGOCD names no directory with Argo CD"
lab hosts $L 1; for archive in "$ARGOCD"/*.tar; do lab image $L $archive; done; up 1

REPO=git://198.18.0.254/site
git init -q -b main $D/git/site; cd $D/git/site || broken
commit() { git add -A && git -c user.name=lab -c user.email=lab@lab.test commit -qm "$1"; }
mkdir -p web overlay chart/templates
cat >web/web.yaml <<'YAML'
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: web}, spec: {accessModes: [ReadWriteMany], resources: {requests: {storage: 1Mi}}}}
---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: web}, spec: {replicas: 2, selector: {matchLabels: {app: web}}, template: {metadata: {labels: {app: web}},
  spec: {terminationGracePeriodSeconds: 0, volumes: [{name: d, persistentVolumeClaim: {claimName: web}}], containers: [{name: c, image: "busybox:lab",
    command: [sh, -c, "echo first >/www/index.html; exec httpd -f -h /www"], ports: [{containerPort: 80}], resources: {requests: {cpu: 0.01, memory: 8Mi}},
    volumeMounts: [{name: d, mountPath: /www}]}]}}}}
---
{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 80}]}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: web}, spec: {rules: [{host: web.test,
  http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]}}
---
{apiVersion: batch/v1, kind: Job, metadata: {name: migrate, annotations: {argocd.argoproj.io/hook: PreSync}},
  spec: {template: {spec: {restartPolicy: Never, containers: [{name: c, image: "busybox:lab", command: ["true"]}]}}}}
YAML
echo '{apiVersion: v1, kind: ConfigMap, metadata: {name: spare}}' >web/spare.yaml
cat >overlay/kustomization.yaml <<<'{resources: [things.yaml], configMapGenerator: [{name: made, literals: [a=b]}]}'
cat >overlay/things.yaml <<'YAML'
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: things.lab.test}
spec: {group: lab.test, scope: Namespaced, names: {kind: Thing, plural: things}, versions: [{name: v1, served: true, storage: true,
  schema: {openAPIV3Schema: {type: object, properties: {spec: {type: object, properties: {size: {type: integer, default: 3}}}}}}}]}
---
apiVersion: lab.test/v1
kind: Thing
metadata: {name: one}
spec: {}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec: {selector: {matchLabels: {app: db}}, volumeClaimTemplates: [{metadata: {name: d}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}],
  template: {metadata: {labels: {app: db}}, spec: {terminationGracePeriodSeconds: 0, containers: [{name: c, image: "busybox:lab", command: [sleep, 1d]}]}}}
YAML
echo '{apiVersion: v2, name: chart, version: 1.0.0}' >chart/Chart.yaml
cat >chart/templates/all.yaml <<'YAML'
apiVersion: v1
kind: ConfigMap
metadata: {name: chart}
data: {kubernetes: "{{ .Capabilities.KubeVersion.Major }}", gateways: "{{ .Capabilities.APIVersions.Has "networking.k8s.io/v1/Ingress" }}"}
---
apiVersion: v1
kind: Service
metadata: {name: chart}
spec: {type: LoadBalancer, selector: {app: chart}, ports: [{port: 8081}]}
YAML
commit first; background 0 git daemon --listen=198.18.0.254 --export-all --base-path=$D/git

# The lab has no registry, and single sign-on is left out.
k create namespace argocd >/dev/null
sed 's/imagePullPolicy: Always/imagePullPolicy: IfNotPresent/' "$ARGOCD/install.yaml" | apply -n argocd --server-side
k -n argocd delete deployment argocd-dex-server >/dev/null
k -n argocd patch configmap argocd-cm -p '{"data": {"timeout.reconciliation": "10s", "timeout.reconciliation.jitter": "0s"}}' >/dev/null
give_up() { k get pods -A; warnings | tail; k -n argocd get applications -o json | jq -c '.items[].status | [.conditions, .operationState.message, .resources]'; wrong "$1"; }
within 180 k -n argocd wait pod --all --for condition=Ready --timeout 1s || give_up "Argo CD does not start"

policy='automated: {prune: true, selfHeal: true}, retry: {limit: 5}'
application() {   # application NAME [SYNC OPTIONS] [ANNOTATIONS]
  apply <<<"{apiVersion: argoproj.io/v1alpha1, kind: Application, metadata: {name: $1, namespace: argocd, annotations: {${3:-}}, finalizers: [resources-finalizer.argocd.argoproj.io]},
    spec: {project: default, source: {repoURL: '$REPO', path: $1}, destination: {server: 'https://kubernetes.default.svc', namespace: $1},
    syncPolicy: {$policy, syncOptions: [CreateNamespace=true, ${2:-}]}}}"
}
application web
application overlay ServerSideApply=true 'argocd.argoproj.io/compare-options: ServerSideDiff=true'
apply <<<"{apiVersion: argoproj.io/v1alpha1, kind: ApplicationSet, metadata: {name: charts, namespace: argocd}, spec: {
  generators: [{git: {repoURL: '$REPO', revision: main, directories: [{path: chart}]}}], template: {metadata: {name: '{{path}}'}, spec: {project: default,
    source: {repoURL: '$REPO', path: '{{path}}'}, destination: {server: 'https://kubernetes.default.svc', namespace: chart},
    syncPolicy: {$policy, syncOptions: [CreateNamespace=true]}}}}}"
state() { k -n argocd get application $1 -o jsonpath='{.status.sync.status} {.status.health.status} {.status.sync.revision}'; }
is_level() { [ "$(state $1)" = "Synced Healthy $(git rev-parse HEAD)" ]; }
for name in web overlay chart; do within 120 is_level $name || give_up "$name is $(state $name)"; done
is "the page" first "$(serves web.test; get web.test)"
is "the hook" 1 "$(field job/migrate .status.succeeded -n web)"
is "the custom resource" 3 "$(field thing/one .spec.size -n overlay)"
is "the chart's view of the cluster" "1 true" "$(field configmap/chart '.data.kubernetes} {.data.gateways' -n chart)"

k -n web scale deployment web --replicas 1 >/dev/null; k -n overlay delete thing one >/dev/null
is "a change by hand is undone" yes "$(works '[ $(field deployment/web .spec.replicas -n web) = 2 ]')"
is "a deleted object returns" yes "$(works k -n overlay get thing one)"

lab stop $L 1; lab start $L 1; within 60 k get --raw /readyz || broken "the server does not return"
sed -i 's/echo first/echo second/' web/web.yaml; rm web/spare.yaml; commit second
within 120 is_level web
is "a commit after a restart of skiff" "yes" "$(works '[ "$(get web.test)" = second ]')"
is "a removed file is pruned" yes "$(works '! k -n web get configmap spare')"

# Argo CD's own API, through a forwarded port.
password=$(field secret/argocd-initial-admin-secret .data.password -n argocd | base64 -d)
background 1 kubectl -n argocd port-forward service/argocd-server 8443:443; within 30 on 1 curl -sk https://127.0.0.1:8443/healthz
session=$(on 1 curl -sk https://127.0.0.1:8443/api/v1/session -H "$JSON" -d '{"username": "admin", "password": "'$password'"}' | jq -r .token)
is "the pods in Argo CD's tree" yes "$(works "on 1 curl -sk -H '$(bearer $session)' https://127.0.0.1:8443/api/v1/applications/web/resource-tree |
  jq -e '[.nodes[] | select(.kind == \"Pod\" and (.name | startswith(\"web-\")))] | length == 2'")"

for name in web overlay chart; do is "$name in the end" yes "$(works is_level $name)"; done
k -n argocd delete application web --timeout $((90 * SLOWDOWN))s >/dev/null
is "what a deleted application leaves" "" "$(k -n web get deployments,services,ingresses,pvc -o name)"
for name in $(k -n argocd get pods -o name); do k -n argocd logs $name 2>&1; done >$D/argocd.log; [ -z "${ARGOCD_LOG:-}" ] || cp $D/argocd.log "$ARGOCD_LOG"
tally
