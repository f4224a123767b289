#!/usr/bin/env bash
# Two pods share a raw block volume of a CSI driver. The device is pinned while one has it, also across a restart of skiff, and is
# unstaged and detached only after the last. Another pod may not open it.
. "$CHECKS/lib.sh"
. $here/claims.bash
up; truncate -s 16M $D/raw.img; disk raw; device=$(realpath $D/raw.dev)
# After a failure, the kubelet's pin would keep the device.
trap 'lab stop $L 1 KILL; losetup -nO NAME -j $device | xargs -r losetup -d; losetup -d $loops; clean_up' EXIT
touch $D/calls; background 1 python3 $here/csi.py $D/1/agent/kubelet $D/calls
within 40 'field csinode/n1 .spec.drivers | grep lab.example' || broken "the driver does not register"
attachment() { k get volumeattachments -o name | grep .; }
calls() { cut -d ' ' -f 2 $D/calls | uniq | xargs; }
pins() { losetup -j $device | wc -l; }

apply <<<"{apiVersion: v1, kind: PersistentVolume, metadata: {name: raw}, spec: {capacity: {storage: 1Mi}, accessModes: [ReadWriteOnce], volumeMode: Block,
  csi: {driver: lab.example, volumeHandle: $device}}}"
claim raw "storageClassName: '', volumeName: raw, volumeMode: Block"
for name in a b; do pod $name '' 'volumes: [{name: v, persistentVolumeClaim: {claimName: raw}}]' 'volumeDevices: [{name: v, devicePath: /dev/v}]'; done
within 60 attachment || broken "no VolumeAttachment"
k patch $(attachment) --subresource status --type merge -p '{"status":{"attached":true}}' >/dev/null
within 90 'k exec a -- true && k exec b -- true' || wrong "the pods do not start: $(warnings | tail -n 1)"

k exec a -- sh -c 'echo written | dd of=/dev/v conv=fsync 2>/dev/null'
is "the disk" written "$(head -n 1 $D/raw.img)"
is "the other pod" written "$(k exec b -- head -n 1 /dev/v)"
is "the device is pinned" '[12]' "$(pins)"
pod stranger; running pod/stranger
is "a pod without the volume" '.*not permitted.*' "$(k exec stranger -- sh -c "mknod /dev/v b $(stat -c '%Hr %Lr' $device) && head -n 1 /dev/v" 2>&1)"

lab stop $L 1 KILL; lab start $L 1; within 60 k exec a -- true || broken "skiff does not return"
k delete pod a --grace-period 1 >/dev/null
is "after the first pod" "written 1 0" "$(k exec b -- head -n 1 /dev/v) $(pins) $(grep -c unstage $D/calls)"

k delete pod b --grace-period 1 >/dev/null
is "detached after the last" yes "$(works '! attachment')"
is "the driver's calls" 'stage-block publish-block.* unpublish unstage' "$(calls)"
is "pins and mounts that are left" "0 0" "$(pins) $(grep -c volumeDevices /proc/self/mounts)"
tally
