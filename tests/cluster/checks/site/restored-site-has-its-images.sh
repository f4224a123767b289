#!/usr/bin/env bash
# The destination has the cluster's images, encrypted. A site that is restored on a new machine starts its pods without a registry, with the
# build of its snapshot. A build is erased there once no snapshot refers to it. BUCKET=1 uses a bucket.
. "$CHECKS/lib.sh"; . "$CHECKS/backups/backups.bash"; . "$here/images.bash"
[ -z "${BUCKET:-}" ] || bucket
site 1 --disable-snapshots; laptop
files() { find $STORE/volumes/*/_images -type f -name "${1:-*}" 2>/dev/null | wc -l; }
saved() { if [ -n "${BUCKET:-}" ]; then sleep 10; else await "$1 files of images" "[ \$(files '*-[0-9]') = $1 ]"; fi; }

import app:dev first-secret-build --filler-mib 9; saved 7
k create deployment app --image app:dev -- sleep 1d >/dev/null; await "the pod" 'k exec deployment/app -- true'
must on 1 skiff snapshot save --name only --kubeconfig $D/kc
import app:dev later --filler-mib 9; saved 10
is "files with the image's content or name" "" "$(grep -rlE 'first-secret-build|diff_ids|BusyBox' $STORE/volumes 2>/dev/null)"
reinstall 1

restore_site; laptop $D/kc2 2
await "the pod on the new machine" '[ "$(k get pods --field-selector spec.nodeName=n2,status.phase=Running -o name)" ]' 120
is "the build of the snapshot" first-secret-build "$(sees app:dev 2)"
[ -z "${BUCKET:-}" ] || tally

import app:dev third --filler-mib 9; saved 13
await "the marks of both unused builds" '[ $(files "*-unused-*") = 6 ]'
must on 2 skiff snapshot save --name newer --kubeconfig $D/kc2
import app:dev fourth --filler-mib 9; saved 16
await "the marks of the third build" '[ $(files "*-unused-*") = 9 ]'
is "files while the first snapshot exists" 16 "$(files '*-[0-9]')"
find $STORE -maxdepth 1 -type f -name '*-n[12]-*' ! -name 'newer-*' -delete
import app:dev fifth --filler-mib 9
is "files of the builds that a snapshot may refer to" yes "$(works '[ $(files "*-[0-9]") = 13 ]')"
tally
