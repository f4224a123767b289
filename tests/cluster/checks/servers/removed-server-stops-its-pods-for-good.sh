#!/usr/bin/env bash
# A server that has only lost its peers runs its pod. One that is removed while it runs stops the pod and keeps its files.
# After a reboot without a network it still knows that, and says so.
. "$CHECKS/lib.sh"
. "$here/servers.bash"
up 1 --disable-agent; lab hosts $L 3; server 2 --disable-agent; server 3
within 90 '[ $(voters | wc -w) = 3 ] && ready n3' || broken "not three servers"
mkdir $D/state
pod writer 'touch /scratch/kept; while :; do echo >>/state/log; sleep 0.3; done' \
  "nodeName: n3, volumes: [{name: state, hostPath: {path: $D/state}}, {name: scratch, emptyDir: {}}]" \
  "volumeMounts: [{name: state, mountPath: /state}, {name: scratch, mountPath: /scratch}]"
running pod/writer
writes() { local before; before=$(wc -l <$D/state/log); sleep 3; [ $(wc -l <$D/state/log) -gt $before ]; }
routes() { local i; for i in 1 2; do on 3 ip route $1 unreachable 198.18.0.$i; done; }
reboot_alone() { power_off 3; lab hosts $L 3; routes add; lab start $L 3; }

reboot_alone
is "the pod runs during an outage" yes "$(works writes)"
routes del; within 60 at 3 get --raw /readyz || broken "n3 does not return"

within 20 on 1 skiff member remove n3 || broken "the removal fails"
is "the pod stops after the removal" yes "$(works '! writes')"
is "its emptyDir is kept" '.*/kept' "$(find $D/3 -name kept -path '*scratch*')"

reboot_alone; before=$(wc -l <$D/state/log)
sleep $((30 * SLOWDOWN))
is "lines written after a reboot without a network" 0 $(($(wc -l <$D/state/log) - before))
is "status" '.*ServerRejected.*' "$(LAB_KUBECONFIG=$D/kc3 on 3 skiff status --data-dir $D/3 -o json | jq -c '[.problems[].reason]')"
tally
