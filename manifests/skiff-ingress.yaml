# Every node reads the routes. The controller grants access to their Secrets and ConfigMaps by name.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: system:skiff:ingress
rules:
- apiGroups: [""]
  resources: [namespaces]
  verbs: [list, watch]
- apiGroups: [networking.k8s.io]
  resources: [ingresses, ingressclasses]
  verbs: [list, watch]
- apiGroups: [gateway.networking.k8s.io]
  resources: [gatewayclasses, gateways, listenersets, httproutes, grpcroutes, tlsroutes, tcproutes, backendtlspolicies, referencegrants]
  verbs: [list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: system:skiff:ingress
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "system:skiff:ingress"}
subjects:
- {apiGroup: rbac.authorization.k8s.io, kind: Group, name: "system:nodes"}
---
# It has to precede the IngressClass: the controller tells an upgraded cluster by a class that is older than this role.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: system:skiff:ingress-traefik
rules:
- apiGroups: [traefik.io, traefik.containo.us]
  resources: [ingressroutes, ingressroutetcps, ingressrouteudps, middlewares, middlewaretcps, serverstransports,
    serverstransporttcps, tlsoptions, tlsstores, traefikservices]
  verbs: [list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: system:skiff:ingress-traefik
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "system:skiff:ingress-traefik"}
subjects:
- {apiGroup: rbac.authorization.k8s.io, kind: Group, name: "system:nodes"}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: system:skiff:ingress-controller
rules:
- apiGroups: [networking.k8s.io]
  resources: [ingressclasses]
  resourceNames: [skiff]
  verbs: [patch]
- apiGroups: [networking.k8s.io]
  resources: [ingresses/status]
  verbs: [update]
- apiGroups: [gateway.networking.k8s.io]
  resources: [gatewayclasses/status, gateways/status, httproutes/status, grpcroutes/status, tlsroutes/status,
    tcproutes/status, listenersets/status, backendtlspolicies/status]
  verbs: [update]
- apiGroups: [gateway.networking.k8s.io]
  resources: [gatewayclasses]
  resourceNames: [skiff]
  verbs: [create, patch]
- apiGroups: [rbac.authorization.k8s.io]
  resources: [roles, rolebindings]
  resourceNames: ["system:skiff:ingress-certificates"]
  verbs: [create, patch, delete, bind]
- apiGroups: [""]
  resources: [secrets, configmaps]
  verbs: [list, watch]
- apiGroups: [""]
  resources: [services]
  verbs: [create, patch, delete]
- apiGroups: [discovery.k8s.io]
  resources: [endpointslices]
  verbs: [create, patch, delete]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: system:skiff:ingress-controller
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "system:skiff:ingress-controller"}
subjects:
- {apiGroup: rbac.authorization.k8s.io, kind: User, name: "system:skiff:ingress-controller"}
---
# For automatic certificates. Nothing acts as this user unless they are configured.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: system:skiff:acme
rules:
- apiGroups: [""]
  resources: [secrets]
  verbs: [get, create, update]
- apiGroups: [""]
  resources: [secrets]
  resourceNames: [skiff-acme-account]
  verbs: [patch]
- apiGroups: [""]
  resources: [configmaps]
  resourceNames: [skiff-acme-state, skiff-acme-challenges, skiff-acme-records]
  verbs: [get, create, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: system:skiff:acme
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "system:skiff:acme"}
subjects:
- {apiGroup: rbac.authorization.k8s.io, kind: User, name: "system:skiff:acme"}
---
# Not marked as the default class, which would take new Ingresses from a controller that users already run.
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata:
  name: skiff
spec:
  controller: skiff.io/ingress
