#!/usr/bin/env bash
# A pod with an image volume of the tag "latest" starts again when its agent reboots without the server and the registry.
. "$CHECKS/lib.sh"
. $CHECKS/offline/agent.bash
R=198.18.0.254:5000; lab hosts $L 2; background 0 python3 $CHECKS/registry.py $D/busybox.tar
echo "mirrors: {'$R': {endpoint: ['http://$R']}}" >$D/r.yaml; up 1
lab start $L 2 agent --server $API --token $TOKEN --private-registry $D/r.yaml --disable-default-registry-endpoint
within 30 ready n2 || broken "the agent does not join"
pod model 'echo set >>/state/model; exec sleep 1d' \
  "nodeName: n2, volumes: [{name: state, hostPath: {path: $D/state}}, {name: model, image: {reference: '$R/public/model:latest'}}]" \
  'volumeMounts: [{name: state, mountPath: /state}, {name: model, mountPath: /model}]'
running pod/model; counted plain; sleep 3
lab stop $L 1; power_off 2; lab hosts $L 2; on 2 ip route add unreachable 198.18.0.254; lab start $L 2
within 30 "[ \$(starts plain) -gt 1 ]" || broken "no pod starts without the server"
within 15 "[ \$(starts model) -gt 1 ]"; verdict $? "starts of the pod with the image volume after the reboot: $(($(starts model) - 1))"
