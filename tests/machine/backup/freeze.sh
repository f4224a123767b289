#!/usr/bin/env bash
# freeze.sh - backs up PostgreSQL and SQLite under writes on an emulated Debian machine with cgroup v2, over a link of 2 Mbit/s with a
# delay of 100 ms each way. Each backup must be Frozen, have all rows that were acknowledged before it, and pass the database's check.
#
# The machine is an agent of a server in the lab, and skiff restores the backups on that server's node.
# Variables: SKIFF_BINARY (an optimized one), SKIFF_VM_DIR (where tools/vm.sh has built its image), FREEZE_TIMEOUT (10s).
. "$(dirname "$0")/databases.bash"
[ -f "$image_dir/base.img" ] || broken "run tools/vm.sh build first"
make_image; lab hosts $L 1; lab image $L $D/databases.tar
up 1 "${DESTINATION[@]}" --volume-backup-schedule-cron never
must k -n kube-system create configmap local-path-config --from-literal "config.json={\"nodePathMap\": [
  {\"node\": \"n1\", \"paths\": [\"$D/1/storage\"]}, {\"node\": \"vm1\", \"paths\": [\"/var/lib/skiff/storage\"]}]}"

prepare_vm; trap '[ $result = 0 ] || on_vm "journalctl --no-pager -u skiff -n 40"; vm down; clean_up' EXIT
vm up 1 || broken "the machine does not boot"
is "the machine's cgroups" cgroup2fs "$(on_vm 'stat -fc %T /sys/fs/cgroup')"

# The machine's network gets a port on the lab's LAN.
ip -n lab-$L-0 link add vm type veth peer name lab netns skiffvm
ip -n lab-$L-0 link set vm master lan up; ip -n skiffvm link set lab master br0 up
on_vm 'ip address replace 198.18.0.2/24 dev eth0 && mkdir -p /var/lib/skiff/agent/images '"$LEDGER && chmod 777 $LEDGER" &&
  to_vm $D/databases.tar $D/busybox.tar /var/lib/skiff/agent/images && to_vm $D/bin/skiff "$(command -v restic)" /usr/local/bin &&
  on_vm "systemd-run -u skiff -p Delegate=yes -p KillMode=process skiff agent --server $API --token $TOKEN --node-ip 198.18.0.2" ||
  broken "cannot prepare the machine"
await "the agent" 'ready vm1' 900; say "the agent is ready"

lines() { on_vm "cat $LEDGER/$1 2>/dev/null | wc -l"; }
mark() { on_vm "cat $LEDGER/$1" >$D/$1.marked; }
START_SECS=1800 start_databases vm1
for name in "${DATABASES[@]}"; do await "rows of $name" "[ \$(lines $name) -ge 20 ]" 600; done
# Enough for an upload that outlasts any freeze.
must query sqlite 'create table blobs as select randomblob(10000) from generate_series(1, 500)'

for end in "-n skiffvm qdisc add dev lab" "-n lab-$L-0 qdisc add dev vm"; do
  tc $end root tbf rate 2mbit burst 16k latency 500ms || broken "cannot limit the link"
done
# Unlike this host, the machine is sure to have netem. It delays only what leaves, so that has the delay of both ways.
on_vm 'tc qdisc replace dev eth0 root netem delay 200ms' || broken "no netem"

for name in "${DATABASES[@]}"; do
  must k annotate pvc $name volume.skiff.io/freeze-timeout=${FREEZE_TIMEOUT:-10s}
  mark $name; say "backing up $name"
  request VolumeBackup $name "claimName: $name"; completes volumebackup/$name 1800
  say "$(field volumebackup/$name .status)"
  is "the guarantee for $name" Frozen "$(field volumebackup/$name .status.consistency)"
  writes $name 300
done
is "freezes" 2 "$(on_vm 'journalctl --no-pager -u skiff' | grep 'pods were frozen' | tee /dev/stderr | wc -l)"

# From here on, the databases are those on the server's node.
on_vm 'tc qdisc delete dev eth0 root'; k delete statefulset "${DATABASES[@]}" >/dev/null
await "the end of the pods" '[ -z "$(k get pods -o name)" ]' 600
k delete pvc "${DATABASES[@]}" --timeout 300s >/dev/null; vm down
trap clean_up EXIT
lines() { cat $LEDGER/$1 2>/dev/null | wc -l; }
FROM_BACKUPS=1 start_databases n1
for name in "${DATABASES[@]}"; do verify restored $name; done
tally
