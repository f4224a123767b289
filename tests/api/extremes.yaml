# The cluster of extremes.rs. An object's UID is its name.
parts:
- &labels {app: web}
- &selector {matchLabels: *labels}
- &plain {containers: [{name: c, image: i}]}
- &template {metadata: {labels: *labels}, spec: *plain}
- &batch {metadata: {labels: *labels}, spec: {restartPolicy: Never, containers: [{name: c, image: i}]}}
- &time "2027-01-15T08:00:00Z"
- &ready {phase: Running, startTime: *time, conditions: [{type: Ready, status: "True", lastTransitionTime: *time}]}
- &resources {requests: {cpu: 100m, memory: 1Mi, ephemeral-storage: 1Mi}, limits: {cpu: "1", memory: 1Gi, ephemeral-storage: 1Gi}}
- &probe {httpGet: {port: 80}}
- &term {topologyKey: zone, labelSelector: *selector}
- &owned {nodeName: n1, containers: [{name: c, image: i, resources: *resources}]}
objects:
- apiVersion: v1
  kind: Node
  metadata: {name: n1, labels: {zone: a}}
  spec: {taints: [{key: k, effect: NoExecute, timeAdded: *time}]}
  status:
    allocatable: {cpu: "4", memory: 4Gi, ephemeral-storage: 4Gi, pods: "10"}
    conditions: [{type: Ready, status: "True", lastHeartbeatTime: *time, lastTransitionTime: *time}]
    images: [{names: [i], sizeBytes: 1}]
- apiVersion: v1
  kind: Pod
  metadata: {name: rich, labels: *labels}
  spec:
    containers:
    - name: c
      image: i
      ports: [{containerPort: 80}]
      resources: *resources
      livenessProbe: *probe
      readinessProbe: *probe
      securityContext: {runAsUser: 1}
      lifecycle: {preStop: {sleep: {seconds: 1}}}
    - {name: d, image: i, resources: *resources}
    initContainers: [{name: sidecar, image: i, restartPolicy: Always, resources: *resources}]
    securityContext: {supplementalGroups: [1]}
    tolerations: [{operator: Exists, effect: NoExecute, tolerationSeconds: 1}]
    topologySpreadConstraints: [{maxSkew: 1, topologyKey: zone, whenUnsatisfiable: DoNotSchedule, labelSelector: *selector}]
    affinity: {podAntiAffinity: {preferredDuringSchedulingIgnoredDuringExecution: [{weight: 1, podAffinityTerm: *term}]}}
    volumes: [{name: v, emptyDir: {sizeLimit: 1Mi}}]
- apiVersion: v1
  kind: Pod
  metadata: {name: web-1, labels: *labels, ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: set, uid: set, controller: true}]}
  spec: {<<: *owned, tolerations: [{operator: Exists, effect: NoExecute, tolerationSeconds: 1}]}
  status: *ready
- apiVersion: v1
  kind: Pod
  metadata: {name: db-0, labels: *labels, ownerReferences: [{apiVersion: apps/v1, kind: StatefulSet, name: db, uid: db, controller: true}]}
  spec: *owned
  status: *ready
- apiVersion: v1
  kind: Pod
  metadata: {name: agent-1, labels: *labels, ownerReferences: [{apiVersion: apps/v1, kind: DaemonSet, name: agent, uid: agent, controller: true}]}
  spec: *owned
  status: *ready
- apiVersion: v1
  kind: Pod
  metadata:
    name: job-1
    labels: *labels
    finalizers: [batch.kubernetes.io/job-tracking]
    ownerReferences: [{apiVersion: batch/v1, kind: Job, name: job, uid: job, controller: true}]
  spec: {<<: *owned, restartPolicy: Never}
  status:
    phase: Failed
    containerStatuses: [{name: c, image: i, imageID: i, ready: false, restartCount: 1, state: {terminated: {exitCode: 1, finishedAt: *time}}}]
- apiVersion: apps/v1
  kind: Deployment
  metadata: {name: web}
  spec: {replicas: 3, selector: *selector, template: {metadata: {labels: *labels}, spec: {containers: [{name: c, image: new}]}}}
  status: {replicas: 1, conditions: [{type: Progressing, status: "True", reason: ReplicaSetUpdated, lastUpdateTime: *time}]}
- apiVersion: apps/v1
  kind: ReplicaSet
  metadata: {name: set, labels: *labels, ownerReferences: [{apiVersion: apps/v1, kind: Deployment, name: web, uid: web, controller: true}]}
  spec: {replicas: 2, selector: *selector, template: *template}
  status: {replicas: 1}
- apiVersion: apps/v1
  kind: ReplicaSet
  metadata: {name: new, labels: *labels, ownerReferences: [{apiVersion: apps/v1, kind: Deployment, name: web, uid: web, controller: true}]}
  spec: {replicas: 1, selector: *selector, template: {metadata: {labels: *labels}, spec: {containers: [{name: c, image: new}]}}}
  status: {replicas: 1}
- {apiVersion: v1, kind: ReplicationController, metadata: {name: rc}, spec: {template: *template}, status: {replicas: 1}}
- apiVersion: apps/v1
  kind: StatefulSet
  metadata: {name: db}
  spec: {replicas: 2, ordinals: {start: 0}, selector: *selector, template: *template}
  status: {replicas: 1}
- apiVersion: apps/v1
  kind: DaemonSet
  metadata: {name: agent}
  spec: {selector: *selector, template: *template}
  status: {currentNumberScheduled: 1, desiredNumberScheduled: 1, numberMisscheduled: 0, numberReady: 1}
- apiVersion: batch/v1
  kind: Job
  metadata: {name: job, ownerReferences: [{apiVersion: batch/v1, kind: CronJob, name: cron, uid: cron, controller: true}]}
  spec: {completions: 2, manualSelector: true, selector: *selector, template: *batch}
  status: {startTime: *time, failed: 1}
- apiVersion: batch/v1
  kind: Job
  metadata: {name: indexed}
  spec: {completions: 2, completionMode: Indexed, manualSelector: true, selector: *selector, template: *batch}
- apiVersion: batch/v1
  kind: CronJob
  metadata: {name: cron}
  spec: {schedule: "* * * * *", jobTemplate: {spec: {template: *batch}}}
  status: {lastScheduleTime: *time}
- apiVersion: policy/v1
  kind: PodDisruptionBudget
  metadata: {name: budget}
  spec: {minAvailable: 1, selector: *selector}
  status: {currentHealthy: 1, desiredHealthy: 1, disruptionsAllowed: 0, expectedPods: 1, disruptedPods: {web-1: *time}}
- {apiVersion: v1, kind: Service, metadata: {name: service}, spec: {clusterIP: None, selector: *labels, ports: [{port: 80}]}}
- {apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: claim}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}
- apiVersion: v1
  kind: PersistentVolume
  metadata: {name: volume}
  spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}, hostPath: {path: /data}}
- {apiVersion: v1, kind: ResourceQuota, metadata: {name: quota}, spec: {hard: {limits.cpu: "1", limits.memory: 1Gi}, scopes: [Terminating]}}
