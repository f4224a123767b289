# Schemas of image.skiff.io, in the format of src/control_plane/controllers/addons/definitions.rs.
revision: 1
annotations: {}

shared:
- &digest {type: string, pattern: '^sha256:[0-9a-f]{64}$'}

ClusterImage:
  versions: [v1]
  columns:
  - {name: Image, type: string, jsonPath: .spec.name}
  - {name: Digest, type: string, jsonPath: .spec.digest}
  properties:
    spec:
      type: object
      description: The build that a name stands for on all nodes. Use `skiff image import` and `skiff image remove` to change it.
      required: [name, digest, mediaType, architectures, blobs]
      properties:
        name: {type: string, maxLength: 512, description: 'The full name of the image, with registry and tag.'}
        digest: *digest
        mediaType: {type: string, maxLength: 255, description: The type of the index or manifest that has the digest.}
        architectures: {type: array, maxItems: 64, items: {type: string, maxLength: 64}}
        blobs:
          type: array
          description: All blobs of the image, with the index or manifest first.
          minItems: 1
          maxItems: 1024
          items:
            type: object
            required: [digest, size]
            properties:
              digest: *digest
              size: {type: integer, format: int64, minimum: 0}
