# Fail-over leaves pods with a writable hostPath alone. REPORTS is a named pipe, which takes writes on a read-only mount too.
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: solo}
spec:
  replicas: 2
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: solo}}
  template:
    metadata: {labels: {app: solo}}
    spec:
      # A full disk must not evict it.
      priorityClassName: system-node-critical
      topologySpreadConstraints:
        - {maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: ScheduleAnyway, labelSelector: {matchLabels: {app: solo}}}
      volumes: [{name: reports, hostPath: {path: REPORTS}}]
      containers:
        - name: c
          image: busybox:lab
          env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
          volumeMounts: [{name: reports, mountPath: /reports, readOnly: true}]
          command:
            - sh
            - -c
            - |
              read instance </proc/sys/kernel/random/uuid
              trap 'echo $instance $HOSTNAME $NODE ends >/reports; exit' TERM
              while echo $instance $HOSTNAME $NODE runs >/reports; do sleep 0.5 & wait; done
