# LEDGER is a folder that all hosts share and no power cut touches.
{apiVersion: v1, kind: ConfigMap, metadata: {name: page}, data: {index.html: "0"}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 2
  revisionHistoryLimit: 1
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      tolerations: [{key: node.kubernetes.io/unreachable, effect: NoExecute, operator: Exists, tolerationSeconds: 1}]
      volumes: [{name: page, configMap: {name: page}}]
      containers:
        - name: c
          image: busybox:lab
          command: [httpd, -f, -h, /www]
          readinessProbe: {httpGet: {port: 80}, periodSeconds: 2, timeoutSeconds: 5}
          volumeMounts: [{name: page, mountPath: /www}]
---
{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {ipFamilyPolicy: PreferDualStack, selector: {app: web}, ports: [{port: 80}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: pods}, spec: {clusterIP: None, ipFamilyPolicy: PreferDualStack, selector: {app: web}}}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec: {defaultBackend: {service: {name: web, port: {number: 80}}}}
---
# Each instance appends to its volume, syncs, and only then acknowledges the line in the ledger.
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  replicas: 2
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: db}}
  volumeClaimTemplates: [{metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}]
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 3
      tolerations: [{key: node.kubernetes.io/unreachable, effect: NoExecute, operator: Exists, tolerationSeconds: 1}]
      volumes: [{name: ledger, hostPath: {path: LEDGER}}]
      containers:
        - name: c
          image: busybox:lab
          volumeMounts: [{name: data, mountPath: /data}, {name: ledger, mountPath: /ledger}]
          command:
            - sh
            - -c
            - |
              read instance </proc/sys/kernel/random/uuid
              while line="$instance `date +%T`"; do
                echo $line >>/data/log && dd if=/dev/null of=/data/log conv=notrunc,fsync 2>/dev/null && echo $line >>/ledger/$HOSTNAME
                sleep 1
              done
---
# Pings the switch all the time, which a NetworkPolicy forbids. Each ping is a new connection.
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: jailed}
spec:
  selector: {matchLabels: {app: jailed}}
  template:
    metadata: {labels: {app: jailed}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: c
          image: busybox:lab
          command:
            - sh
            - -c
            - |
              httpd
              for address in SWITCH; do
                while :; do ping -qc1 -W1 $address >/dev/null 2>&1 && sleep 1; sleep 0.1; done &
              done
              wait
---
{apiVersion: policy/v1, kind: PodDisruptionBudget, metadata: {name: web}, spec: {minAvailable: 1, selector: {matchLabels: {app: web}}}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: pods-read-the-page}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: view}
subjects: [{kind: ServiceAccount, name: default, namespace: default}]
