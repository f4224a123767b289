# Schemas of helm.cattle.io, in the format of src/control_plane/controllers/addons/definitions.rs.
annotations: {}

shared:
- &text {type: string}
- &flag {type: boolean}
- &any {type: object, x-kubernetes-preserve-unknown-fields: true}
- &reference {type: object, properties: {name: *text}}
- &overridable
  values: *any
  valuesContent: *text
  valuesSecrets:
    type: array
    items: {type: object, required: [name], properties: {name: *text, keys: {type: array, items: *text}, ignoreUpdates: *flag}}
  failurePolicy: {type: string, enum: [reinstall, retry, abort]}
  serverSide: {type: string, enum: ["true", "false", auto]}
  forceConflicts: *flag

HelmChart:
  versions: [v1]
  columns:
  - {name: Chart, type: string, jsonPath: .spec.chart}
  - {name: Version, type: string, jsonPath: .spec.version}
  - {name: Job, type: string, jsonPath: .status.jobName}
  - {name: Failed, type: string, jsonPath: '.status.conditions[?(@.type=="Failed")].status'}
  properties:
    metadata: {type: object, properties: {name: {type: string, maxLength: 53}}} # Helm's limit for releases
    spec:
      type: object
      properties:
        <<: *overridable
        chart: *text
        chartContent: *text
        version: *text
        repo: *text
        repoCA: *text
        repoCAConfigMap: *reference
        authSecret: *reference
        authPassCredentials: *flag
        dockerRegistrySecret: *reference
        insecureSkipTLSVerify: *flag
        plainHTTP: *flag
        targetNamespace: *text
        createNamespace: *flag
        takeOwnership: *flag
        set: {type: object, additionalProperties: {x-kubernetes-int-or-string: true}}
        driver: {type: string, enum: [secret, configmap]}
        helmVersion: *text
        timeout: *text
        bootstrap: *flag
        jobImage: *text
        backOffLimit: {type: integer, format: int32, minimum: 0}
        podSecurityContext: *any
        securityContext: *any
    status:
      type: object
      properties:
        jobName: *text
        conditions:
          type: array
          items: {type: object, properties: {type: *text, status: *text, reason: *text, message: *text}}

HelmChartConfig:
  versions: [v1]
  properties:
    spec: {type: object, properties: *overridable}
