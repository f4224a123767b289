source: {kind: ConfigMap, fieldPath: data.address, options: {delimiter: ":", index: 1}}
targets:
- select: {name: web}
  fieldPaths: [spec.containers.0.ports.0.containerPort, 'metadata.labels.example\.com/port']
