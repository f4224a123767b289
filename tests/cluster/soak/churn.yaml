# POST /api/v1/namespaces
{apiVersion: v1, kind: Namespace, metadata: {name: NAME}}
---
# POST /api/v1/namespaces/NAME/secrets
{apiVersion: v1, kind: Secret, metadata: {name: NAME}, stringData: {index.html: NAME}}
---
# POST /api/v1/namespaces/NAME/services
{apiVersion: v1, kind: Service, metadata: {name: NAME}, spec: {selector: {a: b}, ports: [{port: 80}]}}
---
# POST /apis/networking.k8s.io/v1/namespaces/NAME/networkpolicies
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: NAME}
spec: {podSelector: {}, ingress: [{from: [{podSelector: {}}]}, {ports: [{port: 80}]}]}
---
# POST /apis/networking.k8s.io/v1/namespaces/NAME/ingresses
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: NAME}
spec: {rules: [{host: NAME, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: NAME, port: {number: 80}}}}]}}]}
---
# POST /apis/apiextensions.k8s.io/v1/customresourcedefinitions
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: things.NAME.test}
spec:
  group: NAME.test
  scope: Namespaced
  names: {plural: things, kind: Thing}
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
---
# POST /apis/batch/v1/namespaces/NAME/jobs
apiVersion: batch/v1
kind: Job
metadata: {name: NAME}
spec:
  template:
    metadata: {labels: {a: b}}
    spec:
      restartPolicy: Never
      terminationGracePeriodSeconds: 1
      nodeName: NODE
      volumes: [{name: v, secret: {secretName: NAME}}]
      containers:
        - name: c
          image: busybox:lab
          command: [sh, -c, "httpd -h /www; echo up; exec sleep 1d"]
          readinessProbe: {httpGet: {port: 80}, periodSeconds: 1, timeoutSeconds: 10}
          volumeMounts: [{name: v, mountPath: /www}]
