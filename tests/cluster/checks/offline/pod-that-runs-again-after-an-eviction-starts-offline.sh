#!/usr/bin/env bash
# An agent evicts a pod without its server and reboots. When the server is back, the pod either fails, or runs again and then also starts without a server.
. "$CHECKS/lib.sh"
. $CHECKS/offline/agent.bash
up 2
pod full 'echo set >>/state/full; until rm /state/fill 2>/dev/null; do sleep 0.3; done; head -c 2000000 /dev/zero >/scratch/file; exec sleep 1d' \
  "nodeName: n2, volumes: [{name: state, hostPath: {path: $D/state}}, {name: scratch, emptyDir: {sizeLimit: 1Mi}}]" \
  'volumeMounts: [{name: state, mountPath: /state}, {name: scratch, mountPath: /scratch}]'
running pod/full; counted plain; sleep 2
uid=$(field pod/full .metadata.uid)
reboot_offline() {
  local before; before=$(starts plain); lab stop $L 1; power_off 2; lab hosts $L 2; lab start $L 2
  within 30 "[ \$(starts plain) -gt $before ]" || broken "no pod starts without the server"
}
lab stop $L 1; touch $D/state/fill
within 40 "find $D/2 -path '*/$uid/ended' | grep ." || broken "the pod is not evicted"
sleep 3; reboot_offline; lab start $L 1
has_failed() { [ "$(field pod/full .status.phase)" = Failed ]; }
within 30 "has_failed || [ \$(starts full) -gt 1 ]" || wrong "the pod neither fails nor runs"
has_failed && right "the pod has failed"
sleep 3; reboot_offline
within 8 "[ \$(starts full) -gt 2 ]" && right "the pod runs again and starts without a server"
wrong "the pod ran again, but not after the next reboot: $(grep -o 'not starting a pod.*' $D/2.log | tail -n 1)"
