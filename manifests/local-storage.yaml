# Claims without a storage class get a directory on the node of their first pod.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: local-path
  annotations:
    storageclass.kubernetes.io/is-default-class: "true"
    defaultVolumeType: local
provisioner: rancher.io/local-path
reclaimPolicy: Delete
volumeBindingMode: WaitForFirstConsumer
allowVolumeExpansion: true
---
# These claims get a copy on two nodes, and so outlive either machine.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: replicated
  annotations:
    defaultVolumeType: local
provisioner: volume.skiff.io/replicated
reclaimPolicy: Delete
volumeBindingMode: WaitForFirstConsumer
allowVolumeExpansion: true
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: local-path-provisioner-role
rules:
- apiGroups: [""]
  resources: [persistentvolumes]
  verbs: [create, delete, get, patch]
- apiGroups: [""]
  resources: [persistentvolumeclaims, persistentvolumeclaims/status]
  verbs: [get, patch]
- apiGroups: [snapshot.storage.k8s.io]
  resources: [volumesnapshots, volumesnapshots/status, volumesnapshotcontents/status]
  verbs: [get, patch]
- apiGroups: [snapshot.storage.k8s.io]
  resources: [volumesnapshotcontents]
  verbs: [create, delete, get, update]
- apiGroups: [volume.skiff.io]
  resources: [replicatedvolumes]
  verbs: [create, get, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: local-path-provisioner-bind
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: local-path-provisioner-role
subjects:
- kind: ServiceAccount
  name: local-path-provisioner-service-account
  namespace: kube-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: local-volume-controller
rules:
- apiGroups: [volume.skiff.io]
  resources: [volumebackups, volumerestores, volumemoves]
  verbs: [create, delete, get, list, patch, update]
- apiGroups: [volume.skiff.io]
  resources: [volumebackups/status, volumerestores/status, volumemoves/status]
  verbs: [get, patch, update]
- apiGroups: [volume.skiff.io]
  resources: [replicatedvolumes, replicatedvolumes/status]
  verbs: [create, delete, get, update]
- apiGroups: [""]
  resources: [persistentvolumes]
  verbs: [get, list, patch, update]
- apiGroups: [""]
  resources: [persistentvolumeclaims]
  verbs: [get, patch]
- apiGroups: [""]
  resources: [pods]
  verbs: [delete, get, list]
- apiGroups: [""]
  resources: [pods/eviction]
  verbs: [create]
- apiGroups: [""]
  resources: [nodes]
  verbs: [get, list, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: local-volume-controller
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: local-volume-controller
subjects:
- kind: ServiceAccount
  name: local-volume-controller
  namespace: kube-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: local-volume-view
  labels:
    rbac.authorization.k8s.io/aggregate-to-view: "true"
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
rules:
- apiGroups: [volume.skiff.io]
  resources: [volumebackups, volumerestores, volumemoves]
  verbs: [get, list, watch]
---
# Moves choose nodes, so they are left to the administrators of the cluster.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: local-volume-edit
  labels:
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
rules:
- apiGroups: [volume.skiff.io]
  resources: [volumebackups, volumerestores]
  verbs: [create, delete, deletecollection, patch, update]
