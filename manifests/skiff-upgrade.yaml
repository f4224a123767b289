# The upgrade controller cordons and drains nodes, and sends them requests in an annotation.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: system:skiff:upgrade-controller
rules:
- apiGroups: [upgrade.cattle.io]
  resources: [plans, plans/status]
  verbs: [patch, update]
- apiGroups: [""]
  resources: [nodes]
  verbs: [patch]
- apiGroups: [""]
  resources: [pods]
  verbs: [delete]
- apiGroups: [""]
  resources: [pods/eviction]
  verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: system:skiff:upgrade-controller
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "system:skiff:upgrade-controller"}
subjects:
- {apiGroup: rbac.authorization.k8s.io, kind: User, name: "system:skiff:upgrade-controller"}
