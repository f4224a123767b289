#!/usr/bin/env bash
# A copy that stalls at the end of a line leaves valid YAML. It is not applied while its writer has the file open.
. "$CHECKS/lib.sh"
up 1 --disable-agent; M=$D/1/server/manifests
cat >$D/claim.yaml <<'Y'
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 1Mi}}
  storageClassName: replicated
Y
cat >$D/policy.yaml <<'Y'
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: db}
spec:
  podSelector: {}
  ingress:
  - ports: [{port: 5432}]
    from: [{podSelector: {matchLabels: {app: web}}}]
Y
cp $D/policy.yaml $M/; within 30 k get networkpolicy db || broken "the manifest is not applied"
copy_slowly() { (head -n -1 $D/$1; sleep 8; tail -n 1 $D/$1) >$M/$1; }
copy_slowly claim.yaml & copy_slowly policy.yaml; wait $!
within 20 k get pvc data || broken "the claim is not applied"; sleep 5
is "the class of a new claim" replicated "$(field pvc/data .spec.storageClassName)"
is "the generation of a policy whose file was copied again" 1 "$(field networkpolicy/db .metadata.generation)"
tally
