#!/usr/bin/env bash
# `skiff status` names the cause of common mistakes and a remedy, and is silent about ordinary changes. Only a node's fault changes its exit code.
. "$CHECKS/lib.sh"
R=198.18.0.254; lab hosts $L 1; mkdir $D/empty
background 0 python3 $CHECKS/registry.py $D/busybox.tar; background 0 python3 -m http.server -b $R -d $D/empty 5001
echo "mirrors: {private.test: {endpoint: ['http://$R:5000']}, empty.test: {endpoint: ['http://$R:5001']}}" >$D/registries.yaml
# A pod stands in for CoreDNS.
up 1 --private-registry $D/registries.yaml --disable-default-registry-endpoint --disable coredns
status() { on 1 skiff status --data-dir $D/1 "$@"; }

# Each of these prints an object. They are applied together.
object() { echo "{apiVersion: $1, kind: $2, metadata: {name: $3, ${5:-}}, $4}"; echo ---; }   # VERSION KIND NAME FIELDS [METADATA]
spec() {   # [FIELDS OF THE CONTAINER] [FIELDS OF THE POD]
  local fields=${1:-}; [[ $fields = *command:* ]] || fields="command: [sleep, 1d], $fields"
  echo "spec: {terminationGracePeriodSeconds: 0, containers: [{name: c, image: '${IMAGE:-busybox:lab}', $fields}], ${2:-}}"
}
bare() { object v1 Pod $1 "$(spec "${2:-}" "${3:-}")" "labels: {app: $1}"; }
workload() {   # KIND NAME [FIELDS OF THE CONTAINER] [FIELDS OF THE POD]
  object apps/v1 $1 $2 "spec: {selector: {matchLabels: {app: $2}}, template: {metadata: {labels: {app: $2}}, $(spec "${3:-}" "${4:-}")}}"
}
job() { object batch/v1 Job $1 "spec: {backoffLimit: 0, template: {$(spec "command: [$2]" 'restartPolicy: Never')}}"; }
service() { object v1 Service $1 "spec: {selector: {app: $2}, ports: [{port: 80, targetPort: ${3:-80}}]}"; }
claim() { object v1 PersistentVolumeClaim $1 "spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}, ${2:-}}"; }
mounts() { bare $1 'volumeMounts: [{name: v, mountPath: /v}]' "volumes: [{name: v, $2}]"; }
route() { object networking.k8s.io/v1 Ingress $1 "spec: {rules: [{host: $1.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: $2, port: {number: $3}}}}]}}]}"; }
http_route() { object gateway.networking.k8s.io/v1 HTTPRoute $1 "spec: {parentRefs: [{name: $2}], rules: [{backendRefs: [{name: $3, port: 80}]}]}"; }

for namespace in well hooked quota strict closed; do k create namespace $namespace >/dev/null; done
k label namespace strict pod-security.kubernetes.io/enforce=restricted >/dev/null; k -n quota create quota none --hard pods=0 >/dev/null; tenant a
apply -n kube-system < <(bare dns; service kube-dns dns)
apply -n well < <(workload Deployment rolled; workload Deployment scaled; service rolled rolled; route rolled rolled 80; job finished '"true"'; claim unused)
apply < <(object admissionregistration.k8s.io/v1 ValidatingWebhookConfiguration dead "webhooks: [{name: dead.example.com, sideEffects: None,
  admissionReviewVersions: [v1], clientConfig: {service: {namespace: default, name: absent}}, namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: hooked}},
  rules: [{apiGroups: [''], apiVersions: [v1], operations: [CREATE], resources: [pods]}]}]")
within 30 '! k -n hooked run p --image busybox:lab --dry-run=server' || broken "the webhook is not called"
apply -n hooked < <(workload Deployment web); apply -n quota < <(workload Deployment web); apply -n strict 2>/dev/null < <(workload StatefulSet web)
apply -n closed < <(bare web; object networking.k8s.io/v1 NetworkPolicy deny 'spec: {podSelector: {}, policyTypes: [Egress]}')
apply -n a < <(workload Deployment web '' 'volumes: [{name: v, persistentVolumeClaim: {claimName: data}}]'; claim data 'storageClassName: absent'; service web web; route chain web 80)
apply < <(
  IMAGE=empty.test/app:1 workload Deployment image; IMAGE=private.test/private:1 bare private; IMAGE=$R:5002/app:1 bare registry
  IMAGE=$R:5001/app:1 bare plain; IMAGE=Busybox bare capital; IMAGE=absent:1 bare never 'imagePullPolicy: Never'
  bare command 'command: [absent]'; bare crash 'command: [sh, -c, exit 3]'; bare short 'command: ["true"]'; bare root '' 'securityContext: {runAsNonRoot: true}'
  bare memory 'command: [dd, if=/dev/zero, of=/dev/null, bs=200M], resources: {limits: {memory: 24Mi}}'; bare unit 'resources: {limits: {memory: 128m}}'
  bare live 'livenessProbe: {tcpSocket: {port: 1}, periodSeconds: 3}'; bare probe 'readinessProbe: {tcpSocket: {port: 1}}'
  bare init '' "initContainers: [{name: i, image: 'busybox:lab', command: ['false']}]"; job failed '"false"'
  bare map 'envFrom: [{configMapRef: {name: absent}}]'; bare key 'env: [{name: A, valueFrom: {configMapKeyRef: {name: kube-root-ca.crt, key: absent}}}]'
  mounts secret 'secret: {secretName: absent}'; mounts path 'hostPath: {path: /absent, type: Directory}'; mounts claim 'persistentVolumeClaim: {claimName: absent}'
  bare place '' 'nodeSelector: {a: b}'; bare large 'resources: {requests: {memory: 900Gi}}'; bare cores 'resources: {requests: {cpu: 500}}'
  bare device 'resources: {limits: {example.com/gpu: 1}}'; workload Deployment account '' 'serviceAccountName: absent'; claim unbound "storageClassName: ''"
  bare web 'ports: [{containerPort: 8080}]'; service web web 8080; service target web 80; service selector absent
  route lost absent 80; route port web 8080; http_route gateway absent web
  object v1 Service held 'spec: {ports: [{port: 80}]}' 'finalizers: [example.com/gone]'
)
k delete service held --wait=false >/dev/null

# The new pods of the rollout take longer to get ready than a failure takes to be reported.
k -n well rollout status deployment --timeout 120s >/dev/null || broken "no pod starts"
k -n well scale deployment scaled --replicas 2 >/dev/null
k -n well patch deployment rolled -p '{"spec": {"template": {"spec": {"containers": [{"name": "c", "command": ["sh", "-c", "sleep 40; touch /ready; exec sleep 1d"],
  "readinessProbe": {"exec": {"command": ["test", "-e", "/ready"]}}}]}}}}' >/dev/null

# explained: reads lines of NAMESPACE KIND/NAME REASON WORDS-OF-THE-CAUSE | WORDS-OF-THE-REMEDY. Meanwhile nothing in "well" may be a problem.
explained() {
  local namespace name reason words seen
  while read -r namespace name reason words; do
    until seen=$(status -n $namespace $name -o json | jq -r '.problems[0] // empty | "\(.reason) \(.chain[-1].message) | \(.remedy)"')
      [[ $seen = "$reason "* ]] || [ $SECONDS -gt 330 ]; do status -n well >$D/well || cat $D/well >>$D/alarms; sleep 2; done
    is "$namespace $name" "$reason .*${words% | *}.* \| .*${words#* | }.*" "$seen"
  done
}
explained <<'CASES'
default deploy/image ImageNotFound empty.test/app:1 | name or tag
default pod/private ImagePullDenied private.test | imagePullSecrets
default pod/registry RegistryUnreachable connection refused | registry's name
default pod/plain RegistryWithoutTls failed to do request | registries.yaml
default pod/capital InvalidImageName Busybox | image's name
default pod/never ImageNotPresent absent:1 | imagePullPolicy
default pod/command CommandNotFound absent | command
default pod/crash Crashed code 3 | logs crash -c c
default pod/short ExitsAtOnce without an error | Job
default pod/root RunsAsRoot runAsNonRoot | runAsUser
default pod/memory OutOfMemory 24Mi | limits.memory
default pod/unit OutOfMemory 128m | Mi
default pod/live KilledByProbe connection refused | port or path
default pod/init Crashed container i | logs init -c i
default job/failed Crashed code 1 | logs failed-
default pod/map ConfigMapMissing absent | Create the ConfigMap
default pod/key KeyMissing key absent | add the key
default pod/secret SecretMissing absent | Create the Secret
default pod/path MountFailed /absent | on the node
default pod/claim ClaimMissing absent | claimName
default pod/place NoMatchingNode selector | nodeSelector
default pod/large InsufficientMemory memory | memory request
default pod/cores InsufficientCpu cpu | CPU request
default pod/device InsufficientResource example.com/gpu | device plugin
default deploy/account ServiceAccountMissing absent | serviceAccountName
default svc/target WrongTargetPort 8080 | targetPort
default svc/selector SelectorMatchesNothing app=absent | --show-labels
default ing/lost ServiceMissing absent | Create the Service
default ing/port ServicePortMissing 8080 | backend's port
default httproute/gateway GatewayMissing absent | parentRefs
hooked deploy/web WebhookUnavailable dead.example.com | configuration
quota deploy/web QuotaExceeded pods=0 | ResourceQuota
strict sts/web PodSecurity restricted | level
closed netpol/deny PolicyBlocksDns web | port 53
a ing/chain StorageClassMissing absent | get storageclass
CASES
status >$D/plain; is "the exit code beside broken workloads" 0 $?
is "the text beside broken workloads" "10 0" "$(grep -c ^problem: $D/plain) $(grep -c 'No problems' $D/plain)"
status deploy/image >/dev/null; is "the exit code for a broken object" 1 $?
is "a misspelled namespace" '.*"absent" not found' "$(status -n absent 2>&1)"
is "the remedy, typed" 0 "$(on 1 skiff kubectl -n default logs crash -c c >/dev/null; echo $?)"

# A tenant learns what it may list, and no more.
view=$(token a view); ask() { api "/v1-skiff/diagnosis?$1" -H "$(bearer $view)"; }
chains() { jq -r '[.problems[].chain | map(.kind) | join(">")] | join(" ")' $D/body; }
is "a tenant's Ingress" "200 Ingress>Service>Pod>PersistentVolumeClaim" "$(ask 'namespace=a&kind=ing&name=chain') $(chains)"
for query in '' namespace=default namespace=absent; do is "a tenant asks for '$query'" "200 " "$(ask $query'&') $(chains)"; done
for query in 'namespace=default&kind=pod&name=crash' 'namespace=default&kind=pod&name=absent' 'namespace=a&kind=node&name=n1' \
  'namespace=a&kind=ns&name=default' 'namespace=a&kind=validatingwebhookconfiguration&name=dead'; do is "a tenant asks for $query" 403 "$(ask $query)"; done
is "an impersonated tenant" "200 " "$(admin /v1-skiff/diagnosis -H 'Impersonate-User: system:serviceaccount:a:view') $(chains)"
is "without credentials" 403 "$(api /v1-skiff/diagnosis)"

# The node's own fault, last: from here on no pod starts.
k -n well rollout status deployment --timeout 120s >/dev/null || broken "the rollout does not end"
echo '{"cniVersion": "1.0.0", "name": "broken", "plugins": [{"type": "absent"}]}' >$D/1/agent/etc/cni/net.d/00-broken.conflist
# containerd reads that file a moment later.
has_no_network() { k run late$RANDOM --image busybox:lab -- sleep 1d; within 15 'warnings | grep -q "^late.*setup network"'; }
within 60 has_no_network || broken "pods still get a network"
explained <<'CASES'
default pod/probe ReadinessProbeFails connection refused | readinessProbe
default pvc/unbound ClaimUnbound no volume | PersistentVolume
default svc/held FinalizerStuck example.com/gone | edit services held
default validatingwebhookconfiguration/dead WebhookUnavailable absent | delete validatingwebhookconfiguration
default node/n1 NoPodNetwork failed to find plugin | CNI plugin
CASES
status >$D/plain; is "the exit code beside a node without a network" "1 1" "$? $(grep -c '^error: *new pods get no network on node n1' $D/plain)"
is "ordinary changes" "No problems." "$(cat $D/alarms 2>/dev/null; status -n well)"
tally
