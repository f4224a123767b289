#!/usr/bin/env bash
# A password for a registry with an IPv6 address, a registry that never answers, a sleep hook of a container that ends, and a fast logger.
. "$CHECKS/lib.sh"
lab hosts $L 1
echo 'configs: {"[fd00::1]:5000": {auth: {username: ann, password: secret}}}
mirrors: {silent.test: {endpoint: ["http://198.18.0.254:5000"]}}' >$D/registries.yaml
background 0 python3 -c "
import socket
server, held = socket.create_server(('', 5000)), []
while True: held.append(server.accept())"
up 1 --private-registry $D/registries.yaml --kubelet-arg container-log-max-size=1Mi
problem_of() { on 1 skiff status --data-dir $D/1 pod/$1 2>&1 | xargs -0; }

k run stalled --image silent.test/app:1 >/dev/null; within 30 'k get events | grep "Pulling.*silent.test"' || broken "no pull"
k run next --image 198.18.0.254:1/absent:1 >/dev/null
is "the pull behind the stalled one" yes "$(within 50 'field pod/next .status.containerStatuses[0].state.waiting.reason | grep Pull' && echo yes)"
k run young --image absent:1 --image-pull-policy Never >/dev/null
is "the status of a young pod without its image" yes "$(within 10 'problem_of young | grep "cannot get the image"' && echo yes)"

apply <<<"{apiVersion: v1, kind: Pod, metadata: {name: sleeper}, spec: {terminationGracePeriodSeconds: 300, containers: [{name: c, image: 'busybox:lab',
  command: [sh, -c, 'until [ -e /dev/shm/end ]; do sleep 0.2; done'], lifecycle: {preStop: {sleep: {seconds: 200}}}}]}}"
running pod/sleeper; k delete pod sleeper --wait=false >/dev/null; sleep 2; k exec sleeper -- touch /dev/shm/end
is "the pod whose container ends during its hook" yes "$(within 20 '! k get pod sleeper' && echo yes)"

pod chatty 'line=$(printf %01000d 0); while true; do yes $line | head -n 300; usleep 100000; done'; running pod/chatty
largest=0
for _ in $(seq 60); do
  largest=$({ echo $largest; find $D/1/agent/log/pods/*chatty* -name '0.log*' -printf '%s\n' 2>/dev/null; } | sort -n | tail -n 1); sleep 0.3
done
is "the largest file of a log with a limit of 1 MiB, in MiB" '[1-3]' "$((largest >> 20))"

name=$(printf 'a%.0s' {1..40}).$(printf 'b%.0s' {1..23})
is "a name of 64 characters" '.*has 64 characters.*' "$(skiff check server --data-dir $D/other --node-name $name 2>&1 | xargs -0 | tr '\n' ' ')"
tally
