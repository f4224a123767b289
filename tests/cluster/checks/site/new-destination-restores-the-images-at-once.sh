#!/usr/bin/env bash
# A destination that is set later, and an image that is imported after that, need no snapshot by hand: the restored site has both images.
# A pod that waits for an image starts right after the import, and a pod that names a build by its digest counts as its user.
. "$CHECKS/lib.sh"; . "$CHECKS/backups/backups.bash"; . "$here/images.bash"
up 1; laptop; import app:dev first
on 1 skiff config set volume-backups=$STORE >/dev/null || broken
is "a snapshot at the new destination" yes "$(works "ls $STORE/scheduled-*")"

k run waiting --image late:1 -- sleep 1d >/dev/null
within 150 '[ $(k get events -o json | jq "[.items[] | select(.reason == \"Pulling\") | .count] | add // 0") -ge 4 ]' || broken "no back-off"
await "the snapshot of the first image" "ls $STORE/volume-change-*"; before=$(echo $STORE/volume-change-*)
import late:1 second
is "the pod that has waited" yes "$(within 15 '[ $(field pod/waiting .status.phase) = Running ]' && echo yes)"
k run pinned --image "app:dev@$(k get clusterimages -o json | jq -r '.items[].spec | select(.name | test("app")) | .digest')" -- sleep 1d >/dev/null
running pod/pinned; is "the removal of a build that a pod names" '.*is used by default/pinned.*' "$(image remove app:dev)"

await "the next snapshot" "[ ! -e $before ]"
reinstall 1; restore_site; laptop $D/kc2 2
is "the restored images" "first second" "$(SEES_SECS=90 sees app:dev 2) $(sees late:1 2)"
tally
