#!/usr/bin/env bash
# failover.sh FILE [COUNT] [iscsi|nfs] - a writer on a shared volume goes through COUNT faults (30) on two emulated agents.
#
# Machine 1 uses its hardware watchdog. On machine 2, systemd has that device, so skiff needs softdog. Machine 3 has the volume.
# Three servers and the judge run on this host. The judge must see no two writers at once, and the volume must have every acknowledged row.
if [ -z "${LAB_ISOLATED:-}" ] && [ -x "${1:-}" ]; then
  tools=$(dirname "$0")/../../../tools
  SKIFF_VM_SYSTEM=debian "$tools/vm.sh" prepare && exec "$tools/lab/isolate" "$0" "$@"
  exit 1
fi
# shellcheck source=tests/machine/systems/machine.bash
. "$(dirname "$0")/machine.bash"
[ -x "${1:-}" ] || usage
binary=$(realpath "$1") count=${2:-30} storage=${3:-iscsi}
export SKIFF_VM_WATCHDOG=1 SKIFF_VM_CPUS=1 SKIFF_VM_LEAN=1
FAULTS=(cut_from_servers cut_cable cut_power hang_with_guard kill_skiff lose_answers hang_skiff lose_requests)
SERVERS=10.77.0.251-10.77.0.253 API=https://10.77.0.251:6443 TOKEN=trial-token-trial-token IQN=iqn.2026-01.test.skiff:disks

outside() { ip netns exec skiffvm "$@"; }
k() { outside "$binary" kubectl --kubeconfig "$D/kc1" "$@"; }
until_true() {
  local deadline=$((SECONDS + WAIT_SECS))
  until "$@" >/dev/null 2>&1; do ((SECONDS < deadline)) || fail "timed out: $*; $(k get nodes,pods -o wide; k get events | tail)"; sleep 1; done
}
# A row is "NODE.INSTANCE.NUMBER".
acknowledged() { grep -aoP 'GET /\?\K\S+' "$D/judge.log"; }
writes_on() { acknowledged | tail -n 1 | grep "^vm$1"; }
# lease_has MACHINE PATTERN [STATE]: the node also has no taint.
lease_has() { k get node "vm$1" -o 'jsonpath={.spec.taints}{.metadata.annotations.failover\.skiff\.io/lease}' | grep -E "^\{$2.*${3:-Held}"; }
node_says() { k get node "vm$1" -o 'jsonpath={.status.conditions[*].message}' | grep "$2"; }

start_cluster() {
  local number join=()
  SKIFF_VM_LEAN=storage start 3 debian
  on 3 "mkdir /srv/nfs; echo '/srv/nfs 10.77.0.0/24(rw,no_root_squash,no_subtree_check)' >/etc/exports; truncate -s 64M /srv/lun
    printf '<target $IQN>\nbacking-store /srv/lun\n</target>\n' >/etc/tgt/conf.d/skiff.conf; exportfs -a; systemctl restart tgt"

  for number in 1 2 3; do
    outside ip address add 10.77.0.25$number/24 dev br0
    outside "$binary" server --disable-agent --failover --election-timeout 2s --token $TOKEN "${join[@]}" --node-name s$number \
      --data-dir "$D/s$number" --write-kubeconfig "$D/kc$number" --{bind-address,node-ip}=10.77.0.25$number 2>"$D/s$number.log" &
    until_true grep 'server is ready' "$D/s$number.log"
    join=(--server "$API")
  done

  for number in 1 2; do
    start $number debian
    provide $number "$binary"
    [ $number = 1 ] || on 2 'echo RuntimeWatchdogSec=120 >>/etc/systemd/system.conf; systemctl daemon-reexec'
    on $number "echo InitiatorName=$IQN-$number >/etc/iscsi/initiatorname.iscsi
      ./skiff install agent --server $API --token $TOKEN >/dev/null; sync"
    until_true lease_has $number ''
  done
}

# With this option, softdog only logs its expiry.
refuse_harmless_softdog() {
  # The first lease has loaded the module, and its guard has ended.
  until_true on 2 'rmmod softdog'
  on 2 'modprobe softdog soft_noboot=1'
  k apply -f - <<<"{apiVersion: apps/v1, kind: StatefulSet, metadata: {name: first}, spec: {replicas: 2, podManagementPolicy: Parallel,
    selector: {matchLabels: {app: first}}, template: {metadata: {labels: {app: first}}, spec: {terminationGracePeriodSeconds: 0,
      containers: [{name: c, image: 'skiff.test/busybox:1', command: [sleep, 1d], ports: [{containerPort: 1, hostPort: 8001}]}]}}}}"
  until_true node_says 2 soft_noboot
  until_true lease_has 2 '' Idle
  k delete statefulset first --cascade=foreground
  on 2 'rmmod softdog'
  until_true lease_has 2 '"pods":\{\}'
}

start_writer() {
  local volume="nfs: {server: 10.77.0.3, path: /srv/nfs}"
  [ "$storage" = nfs ] || volume="iscsi: {targetPortal: 10.77.0.3, iqn: '$IQN', lun: 1}"
  mkdir "$D/empty"
  outside python3 -m http.server --directory "$D/empty" 8000 >"$D/judge.log" 2>&1 &
  k apply -f - <<YAML
{apiVersion: v1, kind: PersistentVolume, metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], capacity: {storage: 64Mi}, $volume}}
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data},
  spec: {accessModes: [ReadWriteOnce], storageClassName: '', resources: {requests: {storage: 64Mi}}}}
---
{apiVersion: apps/v1, kind: StatefulSet, metadata: {name: db}, spec: {selector: {matchLabels: {app: db}}, template: {metadata: {labels: {app: db}},
  spec: {terminationGracePeriodSeconds: 1, volumes: [{name: d, persistentVolumeClaim: {claimName: data}}], containers: [{name: c, image: 'skiff.test/busybox:1',
    volumeMounts: [{name: d, mountPath: /data}], env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}],
    command: [sh, -c, 'read me </proc/sys/kernel/random/uuid; while sleep 1; do let n+=1; row=\$NODE.\$me.\$n;
      echo \$row >>/data/log && sync /data/log && timeout 3 wget -qO /dev/null http://10.77.0.254:8000/?\$row; done']}]}}}}
YAML
  until_true acknowledged
}

drop() { outside nft "add table inet wire; add chain inet wire $1 { type filter hook $1 priority 0; }; add rule inet wire $1 $2 drop"; }
lose_requests() { drop input "ip saddr 10.77.0.$1 ip daddr $SERVERS"; }
lose_answers() { drop output "ip daddr 10.77.0.$1 ip saddr $SERVERS"; }
cut_from_servers() { lose_requests "$1"; lose_answers "$1"; }
cut_cable() { outside ip link set "skiffvm$1" nomaster; }
cut_power() { vm "$1" cut; }
hang_skiff() { on "$1" 'systemctl kill --kill-whom main -s STOP skiff-agent'; }
hang_with_guard() { hang_skiff "$1"; on "$1" "kill -STOP \$(pgrep -f '^skiff-fence')"; }
kill_skiff() { on "$1" 'chmod -x /usr/local/bin/skiff; systemctl kill --kill-whom main -s KILL skiff-agent'; }

mend() {
  outside nft flush ruleset
  outside ip link set "skiffvm$1" master br0
  if [ -e "$D/$1/pid$1" ]; then say "vm$1 has kept running"; else say "vm$1 is off"; vm "$1" boot; fi
  # So many resets in a row would make the node give up fencing.
  on "$1" 'rm -f /var/lib/skiff/agent/kubelet/guarded-boots; chmod +x /usr/local/bin/skiff
    systemctl start skiff-agent; systemctl kill --kill-whom main -s CONT skiff-agent'
  until_true lease_has "$1" '"pods":\{\}'
}

survive() {
  local lost=1 began
  writes_on 1 >/dev/null || lost=2
  until_true lease_has $lost '.*db-0'
  say "$1 on vm$lost, with $(on $lost "ls -l /proc/\$(pgrep -f '^skiff-fence')/fd | grep -o '/dev/watchdog.*'")"
  "$1" $lost
  began=$SECONDS
  until_true writes_on $((3 - lost))
  say "the other machine writes after $((SECONDS - began)) s"
  mend $lost
}

# Prints the instances that have a row after a row of a later instance.
overlaps() { cut -d . -f 2 | uniq | sort | uniq -d; }

judge() {
  k delete statefulset db --cascade=foreground
  if [ "$storage" = nfs ]; then
    on 3 'cat /srv/nfs/log' >"$D/rows"
  else
    on 3 'e2fsck -fn /srv/lun >&2; debugfs -R "cat /log" /srv/lun' >"$D/rows"
  fi
  is "the writers that the judge saw at once" '' "$(acknowledged | overlaps)"
  is "the writers that the volume saw at once" '' "$(grep -a '^vm' "$D/rows" | overlaps)"
  is "the lost rows" '' "$(acknowledged | grep -vxFf "$D/rows")"
  say "the volume has all $(acknowledged | wc -l) acknowledged rows"
}

step start_cluster
step refuse_harmless_softdog
step start_writer
# Each round begins one fault later, so that both machines meet every fault.
for ((turn = 0; turn < count; turn++)); do step survive "${FAULTS[(turn + turn / ${#FAULTS[@]}) % ${#FAULTS[@]}]}"; done
step judge
