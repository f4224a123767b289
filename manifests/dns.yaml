# The cluster's DNS address. Every node answers at it itself.
apiVersion: v1
kind: Service
metadata:
  name: kube-dns
  namespace: kube-system
  labels:
    k8s-app: kube-dns
    kubernetes.io/cluster-service: "true"
    kubernetes.io/name: DNS
spec:
  clusterIP: "%{CLUSTER_DNS}%"
  ports:
  - {name: dns, port: 53, protocol: UDP}
  - {name: dns-tcp, port: 53, protocol: TCP}
  - {name: metrics, port: 9153, protocol: TCP}
---
# Other service proxies reject traffic to a Service without endpoints.
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata:
  name: kube-dns
  namespace: kube-system
  labels:
    kubernetes.io/service-name: kube-dns
    endpointslice.kubernetes.io/managed-by: skiff
addressType: "%{CLUSTER_DNS_FAMILY}%"
endpoints:
- addresses: ["%{CLUSTER_DNS}%"]
  conditions: {ready: true}
ports:
- {name: dns, port: 53, protocol: UDP}
- {name: dns-tcp, port: 53, protocol: TCP}
- {name: metrics, port: 9153, protocol: TCP}
---
# Every node reads the ConfigMap that changes its DNS server.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: system:skiff:dns
  namespace: kube-system
rules:
- apiGroups: [""]
  resources: [configmaps]
  resourceNames: [coredns-custom]
  verbs: [get, list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: system:skiff:dns
  namespace: kube-system
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: system:skiff:dns
subjects:
- apiGroup: rbac.authorization.k8s.io
  kind: Group
  name: system:nodes
