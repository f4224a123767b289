# Schema of upgrade.cattle.io, in the format of src/control_plane/controllers/addons/definitions.rs.
annotations: {}

shared:
- &text {type: string}
- &texts {type: array, items: *text}
- &flag {type: boolean}
- &count {type: integer, minimum: 0, maximum: 2147483647}
- &labels {type: object, additionalProperties: *text}
- &any {type: object, x-kubernetes-preserve-unknown-fields: true}
- &list {type: array, items: *any}
- &selector
  type: object
  properties:
    matchLabels: *labels
    matchExpressions:
      type: array
      items:
        type: object
        required: [key, operator]
        properties: {key: *text, operator: {type: string, enum: [In, NotIn, Exists, DoesNotExist]}, values: *texts}

Plan:
  versions: [v1]
  columns:
  - {name: Version, type: string, jsonPath: .status.latestVersion}
  - {name: Status, type: string, jsonPath: '.status.conditions[?(@.type=="Complete")].reason'}
  - {name: Message, type: string, jsonPath: '.status.conditions[?(@.type=="Complete")].message'}
  properties:
    spec:
      type: object
      properties:
        version: *text
        channel: *text
        nodeSelector: *selector
        concurrency: *count
        cordon: *flag
        drain:
          type: object
          properties:
            timeout: {x-kubernetes-int-or-string: true}
            gracePeriod: {type: integer, format: int32}
            force: *flag
            ignoreDaemonSets: *flag
            deleteEmptydirData: *flag
            deleteLocalData: *flag
            disableEviction: *flag
            skipWaitForDeleteTimeout: *count
            podSelector: *selector
        window: {type: object, properties: {days: *texts, startTime: *text, endTime: *text, timeZone: *text}}
        jobActiveDeadlineSecs: *count
        postCompleteDelay: *text
        # For system-upgrade-controller.
        upgrade: *any
        prepare: *any
        postCompleteLabels: *labels
        exclusive: *flag
        serviceAccountName: *text
        priorityClassName: *text
        secrets: *list
        imagePullSecrets: *list
        tolerations: *list
    status:
      type: object
      properties:
        latestVersion: *text
        latestHash: *text
        applying: *texts
        conditions: *list
