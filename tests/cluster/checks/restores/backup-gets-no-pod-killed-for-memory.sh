#!/usr/bin/env bash
# The memory that skiff's own restic takes gets no pod evicted: the backup gives way, and completes when there is room.
# The machine is simulated: 470Mi, of which HEADROOM_MIB are available above the threshold, less what restic really holds.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
cat >$D/meminfo.py <<'PYTHON'
import glob, os, sys, time
lab = sys.argv[1]
def read(path):
    try:
        with open(path) as file: return file.read()
    except OSError: return ""
def restic_kib(pid):
    children = " ".join(map(read, glob.glob(f"/proc/{pid}/task/*/children"))).split()
    status = dict(line.split(":", 1) for line in read(f"/proc/{pid}/status").splitlines())
    own = int(status.get("RssAnon", "0").split()[0]) if "restic" in status.get("Name", "") else 0
    return own + sum(map(restic_kib, children))
rest = "".join(line for line in read(f"{lab}/real").splitlines(True) if not line.startswith(("MemTotal", "MemAvailable")))
out, idle = os.open(f"{lab}/meminfo", os.O_WRONLY | os.O_CREAT, 0o644), 0
while True:
    idle = int(read(f"{lab}/idle") or idle)
    available = max(idle * 1024 - restic_kib(read(f"{lab}/1.pid").strip() or "none"), 1024)
    os.pwrite(out, f"MemTotal: {470 * 1024} kB\nMemAvailable: {available:9} kB\n{rest}".encode(), 0)
    time.sleep(0.2)
PYTHON
cat /proc/meminfo >$D/real; echo 350 >$D/idle; lab hosts $L 1; background 0 python3 $D/meminfo.py $D
within 30 test -s $D/meminfo && mount --bind $D/meminfo /proc/meminfo || broken "cannot simulate the memory"
# The limit stands for an uplink, and makes the backup last for half a minute.
site 1 --volume-backup-bandwidth-limit 2Mi
claim db n1
user db db 'head -c 60000000 /dev/urandom >/data/pages; touch /data/ready; exec sleep 1d' 'resources: {limits: {memory: 100Mi, cpu: 500m}}'
running pod/db; within 60 test -e $(directory_of db)/ready || broken "the pod does not write"
state() { echo $(field pod/db .status.phase) $(field pod/db .status.reason) $(field pod/db '.status.containerStatuses[0].restartCount'); }

# The default threshold of such a machine is 94Mi.
echo $((94 + ${HEADROOM_MIB:-35})) >$D/idle; sleep 15
[ "$(state)" = "Running 0" ] || broken "without a backup, the pod is $(state)"
stops() { grep -acm 1 'stopping work of skiff' $D/1.log; }
request VolumeBackup one "claimName: db"
within 120 '[ "$(state)" != "Running 0" ] || has_ended volumebackup/one || [ "$(phase volumebackup/one)$(stops)" = Running1 ]'; sleep 5
[ "$(state)" = "Running 0" ] || wrong "a Guaranteed pod is ended for the memory of its own backup: $(field pod/db .status.message)"
is "MemoryPressure" False "$(field node/n1 '.status.conditions[?(@.type=="MemoryPressure")].status')"

echo 400 >$D/idle; completes volumebackup/one
is "the pod after the backup" "Running 0" "$(state)"
tally
