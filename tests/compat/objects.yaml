# What record.sh creates in the cluster of three servers and an agent.
apiVersion: v1
kind: ConfigMap
metadata: {name: web, labels: {recorded: ""}}
data: {word: "setting\n"}
---
apiVersion: v1
kind: Secret
metadata: {name: web, labels: {recorded: ""}}
stringData: {word: "password\n"}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: web, labels: {recorded: ""}}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: v1
kind: Service
metadata: {name: web, labels: {recorded: ""}}
spec: {selector: {app: web}, ports: [{port: 80}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, labels: {recorded: ""}}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      # The servers may find that the node has been away for years.
      tolerations: [{operator: Exists}]
      containers:
        - name: web
          image: busybox:lab
          command:
            - sh
            - -ec
            - |
              echo claim >>/claim/words
              echo scratch >>/scratch/words
              cat /settings/word /secret/word /claim/words /scratch/words >/www/index.html
              exec httpd -f -h /www
          volumeMounts:
            - {name: settings, mountPath: /settings}
            - {name: secret, mountPath: /secret}
            - {name: claim, mountPath: /claim}
            - {name: scratch, mountPath: /scratch}
      volumes:
        - {name: settings, configMap: {name: web}}
        - {name: secret, secret: {secretName: web}}
        - {name: claim, persistentVolumeClaim: {claimName: web}}
        - {name: scratch, emptyDir: {}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.example.com}
spec:
  group: example.com
  names: {kind: Widget, plural: widgets}
  scope: Namespaced
  versions:
    - {name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}
