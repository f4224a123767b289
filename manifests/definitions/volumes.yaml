# Schemas of volume.skiff.io, in the format of src/control_plane/controllers/addons/definitions.rs.
revision: 3
annotations: {}

shared:
- &time {type: string, format: date-time}
- &bytes {type: integer, format: int64, minimum: 0}
- &immutable [{rule: self == oldSelf, message: is immutable}]
- &claimName
  type: string
  description: A PersistentVolumeClaim of this namespace that has a local volume.
  maxLength: 253
  pattern: '^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$'
- &backupName
  type: string
  description: A VolumeBackup of this namespace. Empty for the newest consistent backup of the claim.
  maxLength: 253
  pattern: '^([a-z0-9][-a-z0-9.]*)?$'
- &progress
  type: object
  description: How much has been copied. The total is 0 while it is unknown.
  properties: {bytesDone: *bytes, bytesTotal: *bytes}
- &relocationStatus
  type: object
  properties:
    phase: {type: string, enum: [Pending, Copying, Stopping, Finishing, CleaningUp, Completed, Failed]}
    message: {type: string, description: Why it waits or has failed.}
    sourceNodeName: {type: string}
    targetNodeName: {type: string}
    backupName: {type: string, description: The backup from which the data comes.}
    dataTime: {type: string, format: date-time, description: The start of that backup.}
    keptDirectory: {type: string, description: 'The old directory as NODE:PATH, if it is kept.'}
    startTime: *time
    completionTime: *time
    progress: *progress

VolumeBackup:
  versions: [v1]
  columns:
  - {name: Claim, type: string, jsonPath: .spec.claimName}
  - {name: Phase, type: string, jsonPath: .status.phase}
  - {name: Consistency, type: string, jsonPath: .status.consistency}
  - {name: Bytes, type: integer, jsonPath: .status.bytes}
  - {name: Started, type: date, jsonPath: .status.startTime}
  - {name: Node, type: string, jsonPath: .status.nodeName, priority: 1}
  - {name: Message, type: string, jsonPath: .status.message}
  properties:
    spec:
      type: object
      description: A backup of a local volume. Deleting the object erases nothing, and that of a completed backup comes back.
      required: [claimName]
      x-kubernetes-validations:
      - {rule: self.claimName == oldSelf.claimName, message: claimName is immutable}
      properties:
        claimName: *claimName
        forget: {type: boolean, description: 'Erases the backup, and then deletes the object.'}
    status:
      type: object
      properties:
        phase: {type: string, enum: [Pending, Running, Completed, Failed]}
        message: {type: string, description: 'Why it waits, has failed, or has a weaker guarantee than it should.'}
        nodeName: {type: string}
        repository: {type: string, description: 'The restic repository, below the folder volumes of the destination.'}
        snapshotId: {type: string, description: The ID of the restic snapshot.}
        consistency:
          type: string
          enum: [Unused, Hooks, Frozen, Live]
          description: >-
            Unused if no pod wrote to the volume, Hooks if the commands of its pods ran before and after, Frozen if all
            files are of one moment, Live if they were read while pods could write them.
        startTime: {type: string, format: date-time, description: The data is at least as new as this.}
        completionTime: *time
        bytes: {type: integer, format: int64, minimum: 0, description: The size of all files; 0 if unknown.}
        addedBytes: {type: integer, format: int64, minimum: 0, description: What the repository has grown by.}
        progress: *progress
        provenance:
          type: object
          description: Who has made the backup, and after which others. Empty for a backup of a version before 0.4.
          properties:
            incarnation: {type: string, description: 'The incarnation of the cluster, which changes with each restore of a snapshot.'}
            sequence: {type: integer, format: int64, description: Greater than that of all earlier backups in the repository.}

VolumeRestore:
  versions: [v1]
  columns:
  - {name: Claim, type: string, jsonPath: .spec.claimName}
  - {name: Backup, type: string, jsonPath: .status.backupName}
  - {name: Phase, type: string, jsonPath: .status.phase}
  - {name: Message, type: string, jsonPath: .status.message}
  properties:
    spec:
      type: object
      description: Replaces the data of a claim with a backup, and stops its pods for that.
      required: [claimName]
      x-kubernetes-validations: *immutable
      properties:
        claimName: *claimName
        backupName: *backupName
        keepOldData: {type: boolean, description: 'Keeps the replaced directory on the node for good, instead of a day.'}
        onlyIfMissing: {type: boolean, description: Changes nothing if the volume has its directory.}
    status: *relocationStatus

VolumeMove:
  versions: [v1]
  columns:
  - {name: Claim, type: string, jsonPath: .spec.claimName}
  - {name: From, type: string, jsonPath: .status.sourceNodeName}
  - {name: To, type: string, jsonPath: .status.targetNodeName}
  - {name: Phase, type: string, jsonPath: .status.phase}
  - {name: Message, type: string, jsonPath: .status.message}
  properties:
    spec:
      type: object
      description: Moves the volume of a claim to another node, and stops its pods for the last differences.
      required: [claimName]
      x-kubernetes-validations: *immutable
      properties:
        claimName: *claimName
        nodeName: {type: string, maxLength: 253, pattern: '^([a-z0-9][-a-z0-9.]*)?$', description: Empty to have one chosen.}
        nodePath: {type: string, maxLength: 4096, description: One of the target node's directories for volumes. Empty to have one chosen.}
        fromBackup: {type: boolean, description: 'Takes the data from a backup, since its node is gone or out of service.'}
        backupName: *backupName
        replicated: {type: boolean, description: 'Makes the volume a replicated one, or a local one.'}
        awayFrom: {type: string, maxLength: 253, description: Neither copy of a replicated volume stays on this node.}
    status: *relocationStatus

ReplicatedVolume:
  versions: [v1]
  columns:
  - {name: Claim, type: string, jsonPath: .spec.claim}
  - {name: Stage, type: string, jsonPath: .status.record.stage}
  - {name: Owner, type: string, jsonPath: .status.ownerNode}
  - {name: Standby, type: string, jsonPath: .status.standbyNode}
  - {name: Message, type: string, jsonPath: .status.message}
  properties:
    spec:
      type: object
      description: A file system with copies on two nodes. Deleting the object erases them once no PersistentVolume needs them.
      properties:
        volumeName: {type: string, description: 'The PersistentVolume that has its files, or is to get them.'}
        claim: {type: string, description: The claim as NAMESPACE/NAME.}
        storageClassName: {type: string}
        nodePath: {type: string}
        bytes: *bytes
        firstNode: {type: string}
        replaceAfterSeconds:
          type: integer
          minimum: 0
          default: 600
          description: Another node gets a new copy when the standby has been away for this long.
        order: {type: object, x-kubernetes-preserve-unknown-fields: true, description: 'The claim, move or restore that waits for it.'}
        retirement: {type: object, x-kubernetes-preserve-unknown-fields: true, description: It is erased when secondsLeft is 0.}
    status:
      type: object
      description: Only skiff writes this. A change by hand can lose data.
      x-kubernetes-preserve-unknown-fields: true
