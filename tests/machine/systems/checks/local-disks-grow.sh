#!/usr/bin/env bash
# After the device and the volume's capacity have grown, the next pod finds a larger ext4, XFS or Btrfs with its data, and the claim
# has the new size. A larger device alone changes nothing.
. "$CHECKS/lib.sh"
. $CHECKS/disks/claims.bash
up
kinds=(ext4 xfs btrfs)
size() { k exec $1 -- df -m /v | awk 'END { print ($(NF - 4) > 600 ? "large" : "small") }'; }
restart() {
  k delete pod "${kinds[@]}" --ignore-not-found >/dev/null
  local kind; for kind in "${kinds[@]}"; do user $kind; done; for kind in "${kinds[@]}"; do running pod/$kind; done
}

for kind in "${kinds[@]}"; do truncate -s 400M $D/$kind.img; disk $kind; volume $kind "local: {path: $D/$kind.dev, fsType: $kind}"; done
restart
for kind in "${kinds[@]}"; do
  k exec $kind -- sh -c "echo $kind >/v/data"
  truncate -s 800M $D/$kind.img; losetup --set-capacity $D/$kind.dev
done

restart
for kind in "${kinds[@]}"; do
  is "$kind on a larger device" small "$(size $kind)"
  k patch pv $kind -p '{"spec": {"capacity": {"storage": "800Mi"}}}' >/dev/null
done

restart
for kind in "${kinds[@]}"; do is "$kind" "large 800Mi $kind" "$(size $kind) $(field pvc/$kind .status.capacity.storage) $(data $kind)"; done
k delete pod "${kinds[@]}" >/dev/null; within 60 "! grep $D/1/agent/kubelet/plugins /proc/self/mounts"
is "the checks of the file systems" ok "$({ e2fsck -fn $D/ext4.dev && xfs_repair -n $D/xfs.dev && btrfs check $D/btrfs.dev; } >&2 && echo ok)"
tally
