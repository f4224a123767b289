#!/usr/bin/env bash
# With fail-over, the whole disk of an agent turns read-only, and then that of a server hangs. Each time its StatefulSet's pod starts elsewhere
# and never runs twice, and the status names the disk.
. "$CHECKS/lib.sh"; . "$CHECKS/failover/site.bash"; . "$CHECKS/faults/disks.bash"
for host in 1 2 3 4; do own_disk $D/$host; done
machines 'server server server agent' --failover
hung=$(leader); admin_host=$((hung % 3 + 1))
workload StatefulSet first 4; workload StatefulSet second $hung
within 60 has_lease 4 'Held default/first-0' && within 60 has_lease $hung 'Held default/second-0' || broken "no leases"
never_twice first; never_twice second
has_left() { places $1 | grep -v "^n$2\$" | grep .; }

mount -o remount,abort $D/4; began=$SECONDS
within 90 has_left first 4; echo "the pod has left the read-only disk after $((SECONDS - began)) s"
is "the pod of the read-only disk" 'n[123]' "$(places first)"
is "the status" yes "$(works "problems | grep 'disk /dev/loop.* refuses writes'")"

# Reads go on, and must not pass for progress.
head -c 4096 /dev/urandom >$D/$hung/read
background 0 sh -c "while sleep 1; do dd if=$D/$hung/read of=/dev/null iflag=direct,noatime status=none; done"
k cordon n$hung >/dev/null; hang_disk $D/$hung; began=$SECONDS
within 100 has_left second $hung; echo "the pod has left the hung disk after $((SECONDS - began)) s"
is "the pod of the hung disk" 'n[123]' "$(has_left second $hung)"
is "two writers" '' "$(doubles)"
thaw
[ -n "$(resets)" ] || is "the server after its disk has recovered" yes "$(works ready n$hung)"
tally
