#!/usr/bin/env bash
# On XFS with project quotas, a local volume cannot outgrow its claim until that is expanded. xfs_quota shows the limit.
. "$CHECKS/lib.sh"
. $CHECKS/disks/claims.bash
up; truncate -s 400M $D/xfs.img; disk xfs
mkfs.xfs -q $D/xfs.dev && mount --mkdir -o prjquota $D/xfs.dev $D/xfs || broken "no XFS with quotas"
k -n kube-system create configmap local-path-config \
  --from-literal "config.json={\"nodePathMap\": [{\"node\": \"n1\", \"paths\": [\"$D/xfs\"]}]}" >/dev/null
write() { k exec a -- sh -c "mkdir -p /v/new && dd if=/dev/zero of=/v/new/file bs=64k count=$1" >/dev/null 2>&1 && echo fits || echo refused; }
limit_kib() { xfs_quota -x -c 'report -pN' $D/xfs | awk '$1 != "#0" && $4 { print $4 }'; }

claim a; user a; running pod/a
is "within and beyond 1 MiB" "fits refused 1024" "$(write 8) $(write 32) $(limit_kib)"
k patch pvc a -p '{"spec": {"resources": {"requests": {"storage": "4Mi"}}}}' >/dev/null
within 60 '[ "$(field pvc/a .status.capacity.storage)" = 4Mi ]'
is "within and beyond 4 MiB" "fits refused 4096" "$(write 32) $(write 96) $(limit_kib)"
tally
