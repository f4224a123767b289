#!/usr/bin/env bash
# While a pre or a post hook of one namespace does not end, another namespace is backed up and restored on that node.
. "$CHECKS/lib.sh"
. "$here/backups.bash"
site 1; k create namespace slow >/dev/null; within 20 k -n slow get sa default || broken
ns=slow claim data n1; ns=slow user app data; ns=slow running pod/app; dir=$(ns=slow directory_of data)
for phase in pre post; do
  ns=slow k annotate pod app volume.skiff.io/$phase-backup-timeout=1h \
    "volume.skiff.io/$phase-backup=[\"sh\", \"-c\", \"echo $phase >>/data/ran; until [ -e /data/end-$phase ]; do sleep 1; done\"]" >/dev/null
done
filled data n1 kept; user app data; running pod/app
k annotate pod app 'volume.skiff.io/post-backup=["touch", "/data/post"]' >/dev/null

ns=slow request VolumeBackup hooked 'claimName: data'; await "the pre hook" "grep -qx pre $dir/ran"
backup data first
is "the post hook of the other namespace" succeeds "$(outcome test -e $(directory_of data)/post)"
is "hooks that have run meanwhile" pre "$(cat $dir/ran)"

touch $dir/end-pre; await "the post hook" "grep -qx post $dir/ran"
claim copy n1 "$(from_backup first)"
is "a restore during the post hook" kept "$(first_sight copy note)"

touch $dir/end-post; ns=slow completes volumebackup/hooked
is "the guarantee" Hooks "$(ns=slow field volumebackup/hooked .status.consistency)"
is "the hooks" 'pre post' "$(xargs <$dir/ran)"
tally
