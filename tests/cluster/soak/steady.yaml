# For each NODE, a pod that the workload never changes and that neither a drain nor a full disk evicts.
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: steady-NODE}
spec:
  selector: {matchLabels: {steady: NODE}}
  template:
    metadata: {labels: {steady: NODE}}
    spec:
      nodeSelector: {kubernetes.io/hostname: NODE}
      priorityClassName: system-node-critical
      terminationGracePeriodSeconds: 1
      volumes: [{name: www, emptyDir: {medium: Memory}}]
      containers:
        - name: c
          image: busybox:lab
          command: [sh, -c, "printf NODE >/www/index.html && exec httpd -f -h /www"]
          readinessProbe: {tcpSocket: {port: 80}, periodSeconds: 4, timeoutSeconds: 10}
          volumeMounts: [{name: www, mountPath: /www}]
---
apiVersion: v1
kind: Service
metadata: {name: steady-NODE}
spec: {ipFamilyPolicy: PreferDualStack, selector: {steady: NODE}, ports: [{port: 80}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: steady-NODE}
spec:
  rules:
    - host: NODE.test
      http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: steady-NODE, port: {number: 80}}}}]}
