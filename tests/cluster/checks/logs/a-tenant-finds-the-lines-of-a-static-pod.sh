#!/usr/bin/env bash
# A user who may read the logs of a namespace finds the lines of its static pods with `skiff logs`, as with `kubectl logs`.
. "$CHECKS/lib.sh"
up; tenant a; mkdir -p $D/1/agent/pod-manifests
echo '{apiVersion: v1, kind: Pod, metadata: {name: static, namespace: a},
  spec: {containers: [{name: c, image: "busybox:lab", command: [sh, -c, "echo hello; exec sleep 1d"]}]}}' >$D/1/agent/pod-manifests/static.yaml
viewer='-n a --as system:serviceaccount:a:view'
within 40 'k $viewer logs static-n1 | grep hello' || broken "kubectl shows no log"
within 15 'on 1 skiff logs $viewer | grep hello'
verdict $? "skiff logs says: $(on 1 skiff logs $viewer 2>&1)"
