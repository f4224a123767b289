# VolumeSnapshots of local claims.
SNAPSHOTS=snapshot.storage.k8s.io
define_snapshots() {
  local kind plural scope
  while read -r kind plural scope; do
    apply <<<"{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition,
      metadata: {name: $plural.$SNAPSHOTS, annotations: {api-approved.kubernetes.io: unapproved}},
      spec: {group: $SNAPSHOTS, scope: $scope, names: {kind: $kind, plural: $plural}, versions: [{name: v1, served: true, storage: true,
        subresources: {status: {}}, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]}}"
    within 20 k get $plural </dev/null || broken
  done <<<$'VolumeSnapshot volumesnapshots Namespaced\nVolumeSnapshotContent volumesnapshotcontents Cluster\nVolumeSnapshotClass volumesnapshotclasses Cluster'
}
snapshot() { apply <<<"{apiVersion: $SNAPSHOTS/v1, kind: VolumeSnapshot, metadata: {name: $1}, spec: {source: {persistentVolumeClaimName: $2}}}"; }
taken() { [ "$(field volumesnapshot/$1 .status.readyToUse)" = true ]; }
snapshot_path() { field volumesnapshotcontent/$(field volumesnapshot/$1 .status.boundVolumeSnapshotContentName) .status.snapshotHandle | cut -d: -f2-; }
