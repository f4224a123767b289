resources: [../base]
components: [../component]
namespace: prod
nameSuffix: -v2
labels: [{pairs: {env: prod}, includeSelectors: true}]
images: [{name: web, newName: example.test/web, newTag: "2"}]
replicas: [{name: web, count: 3}]
configMapGenerator: [{name: settings, behavior: merge, literals: [C=3]}]
patches:
- patch: |
    apiVersion: apps/v1
    kind: Deployment
    metadata: {name: web}
    spec:
      template:
        spec:
          containers:
          - name: web
            env:
            - {name: DROPPED, $patch: delete}
            - {name: USER, valueFrom: {secretKeyRef: {name: login, key: user}}}
- target: {kind: Service, name: w.*}
  patch: '[{"op": "remove", "path": "/spec/clusterIP"}]'
