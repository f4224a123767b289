#!/usr/bin/env bash
# skopeo, podman and buildah push to the API's port with a Kubernetes token, if RBAC allows it. By default it allows only administrators.
. "$CHECKS/lib.sh"; . "$here/images.bash"
for tool in skopeo podman buildah; do command -v $tool >/dev/null || broken "$tool is not installed"; done
up 2; laptop; tenant shop; R=198.18.0.1:6443
mkdir $D/certs; k config view --raw -o json | jq -r '.clusters[0].cluster["certificate-authority-data"] | @base64d' >$D/certs/ca.crt
k create sa ci >/dev/null; k create clusterrolebinding ci --clusterrole skiff:image-pusher --serviceaccount default:ci >/dev/null
CI=ci:$(token default ci); export REGISTRY_AUTH_FILE=$D/auth.json
# podman refuses a runroot of more than 50 characters.
STORAGE=(--root "$D/containers" --runroot "/run/podman-$L" --storage-driver vfs)
copy() { on 0 skopeo --tmpdir $D copy -q --dest-cert-dir $D/certs "$@" 2>&1; }

build pushed:1 skopeo --legacy --filler-mib 6 >$D/a.tar
is "a push without credentials" ".*(unauthorized|authentication required).*" "$(copy docker-archive:$D/a.tar docker://$R/pushed:1)"
is "a push with a wrong token" ".*(unauthorized|invalid username/password).*" "$(copy --dest-creds a:b docker-archive:$D/a.tar docker://$R/pushed:1)"
is "a push by the editor of a namespace" ".*(denied|Forbidden).*" "$(copy --dest-creds a:$(token shop edit) docker-archive:$D/a.tar docker://$R/pushed:1)"
is "who may write the records" "no no" "$(editor shop auth can-i create clusterimages 2>/dev/null) $(k auth can-i patch clusterimages --as system:node:n2 --as-group system:nodes 2>/dev/null)"
is "images after these" "" "$(k get clusterimages -o name)"

is "skopeo" "skopeo" "$(copy --dest-creds $CI docker-archive:$D/a.tar docker://$R/pushed:1; sees pushed:1 2)"
on 0 skopeo --tmpdir $D copy -q --src-cert-dir $D/certs --src-creds $CI docker://$R/pushed:1 oci:$D/back:1
is "the digest of a copy that skopeo reads back and verifies" "$(field clusterimages '.items[0].spec.blobs[-1].digest')" \
  "$(skopeo inspect --raw oci:$D/back:1 | jq -r '.layers[-1].digest')"

build local.test/p:1 podman --legacy | on 0 podman "${STORAGE[@]}" load -q >/dev/null || broken "podman cannot load"
on 0 podman "${STORAGE[@]}" login --cert-dir $D/certs -u ci -p ${CI#ci:} $R
on 0 podman "${STORAGE[@]}" push -q --cert-dir $D/certs local.test/p:1 $R/shop.test/team/app:latest
is "podman" podman "$(sees shop.test/team/app 2)"
on 0 podman "${STORAGE[@]}" save -q local.test/p:1 | image import -
is "the archive of podman" podman "$(sees local.test/p:1 1)"

build local.test/b:1 buildah --legacy | on 0 podman "${STORAGE[@]}" load -q >/dev/null
build local.test/b:other other --legacy --architecture riscv64 | on 0 podman "${STORAGE[@]}" load -q >/dev/null
on 0 buildah "${STORAGE[@]}" manifest create both containers-storage:local.test/b:other containers-storage:local.test/b:1 >/dev/null
on 0 buildah "${STORAGE[@]}" manifest push -q --all --cert-dir $D/certs both docker://$R/both:1
is "buildah, with two architectures" "buildah .*riscv64.*" "$(sees both:1 2) $(image list | grep both:1)"

head -c 300000 /dev/urandom >$D/blob; split -n 2 $D/blob $D/part; digest=sha256:$(sha256sum <$D/blob | cut -c1-64)
admin /v2/x/blobs/uploads/ -X POST -D $D/head >/dev/null; upload=$(awk '$1 == "location:" { print $2 }' $D/head | tr -d '\r')
part() { admin "$1" -X $2 -H "Content-Range: $3" --data-binary @$D/part$4; }
is "an upload in parts, one of which is sent twice" "202 416 204 0-149999 201" "$(part $upload PATCH 0-149999 aa) $(part $upload PATCH 0-149999 aa) \
$(admin $upload -D $D/head) $(grep -o '0-[0-9]*' <(grep ^range $D/head)) $(part "$upload?digest=$digest" PUT 150000-299999 ab)"
is "the blob" "200 same" "$(admin /v2/x/blobs/$digest) $(cmp $D/body $D/blob && echo same)"

on 0 skopeo delete --cert-dir $D/certs docker://$R/pushed:1
is "a removal by skopeo" "" "$(image list | grep pushed:1)"
tally
