#!/usr/bin/env bash
# With fail-over, pods of a dead server start elsewhere without an uplink: from an image of the cluster that this server has received, from an
# archive that only it had, and from a pull with a secret. The copy of that image still needs the secret.
. "$CHECKS/lib.sh"; . "$CHECKS/failover/site.bash"; . "$here/images.bash"
lab hosts $L 3; R=198.18.0.254:5000
mkdir $D/layout; build x private | tar -x -C $D/layout
background 0 python3 $here/private_registry.py $D/layout 0
echo "mirrors: {'$R': {endpoint: ['http://$R']}}" >$D/r.yaml
build folder:1 folder >$D/1/agent/images/folder.tar
machines 'server server server' --failover --private-registry $D/r.yaml; laptop $D/kc1
import app:dev imported
k create secret docker-registry login --docker-server $R --docker-username a --docker-password b >/dev/null
SECRET='imagePullSecrets: [{name: login}]'

k cordon n2 n3 >/dev/null
for pair in imported=app:dev folder=folder:1 private=$R/private:1; do
  apply <<<"{apiVersion: apps/v1, kind: Deployment, metadata: {name: ${pair%=*}}, spec: {selector: {matchLabels: {app: ${pair%=*}}},
    template: {metadata: {labels: {app: ${pair%=*}}}, spec: {$SECRET, containers: [{name: c, image: '${pair#*=}', command: [sleep, 1d]}]}}}}"
done
within 90 '[ "$(places imported) $(places folder) $(places private)" = "n1 n1 n1" ]' || broken "the pods do not start"
k uncordon n2 n3 >/dev/null; within 60 'has_image 2 folder:1 && has_image 3 folder:1 && has_image 2 private:1 && has_image 3 private:1'; k cordon n2 n3 >/dev/null

# The pods change after their images were copied: one gets a new build, and one another secret.
build folder:1 rebuilt >$D/new.tar; mv $D/new.tar $D/1/agent/images/folder.tar
within 60 '[ "$(sees folder:1 1)" = rebuilt ]' || broken "the archive is not imported"
k create secret docker-registry second --docker-server $R --docker-username c --docker-password d >/dev/null
k patch deployment private --type json -p '[{"op": "replace", "path": "/spec/template/spec/imagePullSecrets/0/name", "value": "second"}]' >/dev/null
k rollout restart deployment/folder >/dev/null; k rollout status deployment --timeout 120s >/dev/null || broken "no rollout"
on 0 nft 'add table inet down; add chain inet down in { type filter hook input priority 0; }; add rule inet down in tcp dport 5000 reject with tcp reset' || broken
k uncordon n2 n3 >/dev/null
is "the images on the other nodes" yes "$(works 'has_image 2 folder:1 && has_image 3 folder:1 && has_image 2 private:1 && has_image 3 private:1')"
is "the new build there" yes "$(works '[ "$(sees folder:1 2 Never) $(sees folder:1 3 Never)" = "rebuilt rebuilt" ]')"
is "a pod without the secret" ErrImageNeverPull "$(SEES_SECS=4 sees $R/private:1 2 Never)"
is "a pod with the secret" private "$(sees $R/private:1 2 Never "$SECRET")"
layer=$(jq -r '.layers[-1].digest' $D/layout/blobs/sha256/$(jq -r '.manifests[0].digest[7:]' $D/layout/index.json))
cp $D/kc1 $D/kc
is "the private layer in the cluster's registry" 404 "$(admin /v2/x/blobs/$layer)"

pull_plug 1; admin_host=2; laptop $D/kc2 2
within 120 '[[ "$(places imported) $(places folder) $(places private)" = n[23]\ n[23]\ n[23] ]]'
is "the nodes of the pods" "n[23] n[23] n[23]" "$(places imported) $(places folder) $(places private)"
import app:dev again
is "an import after the loss" again "$(sees app:dev 3)"
tally
