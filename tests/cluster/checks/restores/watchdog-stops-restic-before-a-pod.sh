#!/usr/bin/env bash
# When the machine is short of memory, the watchdog kills restic before a pod that holds more than it requests, even while skiff cannot run.
# The memory is simulated: it is short until restic has ended. The backup then begins again.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
# In one write of the same length, so that no reader sees a part.
available() { printf 'MemTotal: 481280 kB\nMemAvailable: %9d kB\n' $(($1 * 1024)) 1<>$D/meminfo; }
available 350; grep -vE '^Mem(Total|Available):' /proc/meminfo >>$D/meminfo
mount --bind $D/meminfo /proc/meminfo || broken "cannot simulate the memory"
site 1 --volume-backup-bandwidth-limit 1Mi
filled data n1 note; head -c 25M /dev/urandom >$(directory_of data)/blob
pod greedy 'head -c 20000000 /dev/zero >/dev/shm/held; exec sleep 1d'; running pod/greedy
uid=$(field pod/greedy .metadata.uid)
child() { pgrep -P "$(pid)" "$@"; }

request VolumeBackup one "claimName: data"
within 90 child -f 'restic backup' || broken "restic does not start"
restic=$(child -f 'restic backup')
# A new watchdog looks for five seconds without a trigger of the kernel.
first=$(child -x skiff-watchdog); kill -9 $first
within 30 '[ "$(child -x skiff-watchdog)" != "$first" ] && child -x skiff-watchdog' || broken "no new watchdog"
watchdog=$(child -x skiff-watchdog); sleep 1
kill -STOP "$(pid)"; available 50
for _ in $(seq 300); do grep -qs '^State:.[RSD]' /proc/$restic/status || break; sleep 0.02; done
kill -STOP $watchdog; available 350; kill -CONT $watchdog

is "restic has ended" no "$(grep -qs '^State:.[RSD]' /proc/$restic/status && echo yes || echo no)"
is "the pod's processes" 2 "$(pod_processes $uid | wc -l)"
kill -CONT "$(pid)"
completes volumebackup/one
is "the pod" "Running 0" "$(phase pod/greedy) $(field pod/greedy '.status.containerStatuses[0].restartCount')"
tally
