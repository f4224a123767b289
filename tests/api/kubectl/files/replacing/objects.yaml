apiVersion: v1
kind: ConfigMap
metadata: {name: settings}
data: {address: "db:5432"}
---
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {example.com/port: unknown}}
spec: {containers: [{name: web, image: "web:1", ports: [{containerPort: 1}]}]}
---
apiVersion: v1
kind: Pod
metadata: {name: other}
spec: {containers: [{name: other, image: other}]}
