nameprefix: x-
resources: [objects.yaml]
replacements:
- path: port.yaml
- source: {kind: ConfigMap, name: settings}
  targets:
  - select: {kind: Pod}
    reject: [{name: other}]
    fieldPaths: ["spec.containers.[name=web].env.[name=FROM].value", "metadata.annotations.[example.com/from]"]
    options: {create: true}
- sourceValue: "2.0"
  targets:
  - select: {kind: Pod}
    fieldPaths: [spec.containers.*.image]
    options: {delimiter: ":", index: 1}
