#!/usr/bin/env bash
# While three servers and an agent are upgraded one by one from the release in SKIFF_OLD_BINARY, and holders of both versions are killed or cut off,
# the virtual IP and the pool addresses keep answering. Each ends with one holder, and none is reported as in use by another machine.
. "$CHECKS/lib.sh"
. "$CHECKS/servers/servers.bash"
OLD=${SKIFF_OLD_BINARY:-}; NEW=$SKIFF_BIN
[ -x "$OLD" ] || skipped "set SKIFF_OLD_BINARY to the previous release"
# The pool addresses of the agent that is cut off for 4 s come back within this time too.
PAUSE_SECS_MAX=$((8 * SLOWDOWN))
flags=(--control-plane-vip 198.18.0.10 --servicelb-pool 198.18.0.200-198.18.0.203)
export SKIFF_BIN=$OLD
up 1 "${flags[@]}"; lab hosts $L 4; for i in 2 3; do server $i --disable-agent "${flags[@]}"; done
lab start $L 4 agent --server https://198.18.0.10:6443 --token $TOKEN
within 90 '[ $(voters | wc -w) = 3 ] && ready n4' || broken "no cluster"
web default web
for i in 0 1 2 3; do k expose pod web --name shop$i --type LoadBalancer --port 8080 --target-port 80 >/dev/null; done
for i in 0 1 2 3; do within 40 on 0 curl -sf -m 1 198.18.0.20$i:8080 || broken "an address does not answer"; done

cat >$D/ask.py <<'P'
"""Connects to each address ten times a second, and prints how long it has not answered."""
import os, socket, threading, time


def ask(ip: str, port: int) -> None:
    answered = time.monotonic()
    while True:
        try:
            socket.create_connection((ip, port), 0.3).close()
            answered = time.monotonic()
        except OSError:
            os.write(1, f"{time.monotonic() - answered:.1f} {ip}\n".encode())
        time.sleep(0.1)


for target in [("198.18.0.10", 6443)] + [(f"198.18.0.20{i}", 8080) for i in range(4)]:
    threading.Thread(target=ask, args=target).start()
P
background 0 python3 $D/ask.py
holder_counts() { local i; for i in 1 2 3 4; do on $i ip -o address; done | grep -oE '198\.18\.0\.(10|20.)/' | sort | uniq -c | awk '{ printf $1 }'; }
longest=0
settles() {
  sleep 4; within 20 '[ "$(holder_counts)" = 11111 ]'; is "the holders after $1" 11111 "$(holder_counts)"
  echo "after $1, the longest pause: $(sort -rn $D/background.log | head -n 1)"
  longest=$({ echo $longest; cut -d ' ' -f 1 $D/background.log; } | sort -rn | head -n 1); : >$D/background.log
}
restart() {   # restart HOST BINARY [SIGNAL] [SECONDS-DOWN]
  lab stop $L $1 ${3:-TERM}; sleep ${4:-0}; SKIFF_BIN=$2 lab start $L $1
  within 60 on 0 curl -sk -m 2 https://198.18.0.$1:$(($1 == 4 ? 10250 : 6443))/ || broken "n$1 does not return"
}
cut_off_agent() { on 0 ip link set h4 nomaster; sleep 4; on 0 ip link set h4 master lan; }

restart 1 "$NEW"; settles "the upgrade of n1"
restart 4 "$OLD" KILL 3; settles "a crash of the old agent"
restart 2 "$NEW"; settles "the upgrade of n2"
restart 1 "$NEW" KILL 3; settles "a crash of the new n1"
cut_off_agent; settles "a cut of the old agent"
restart 3 "$NEW"; settles "the upgrade of n3"
restart 4 "$NEW"; settles "the upgrade of the agent"
cut_off_agent; settles "a cut of the new agent"

is "pauses are short" 1 $((${longest%.*} < PAUSE_SECS_MAX))
is "reports of addresses in use" '' "$(warnings reason=AddressInUse; grep -ah 'Another machine' $D/[1-4].log)"
echo "the longest pause: $longest s"
tally
