#!/usr/bin/env bash
# A TCP proxy whose syslog server is down accepts each connection and closes it unread. The lines arrive once the server is back.
# The link has 256 kbit/s and a delay of 20 ms, so the proxy closes before the lines reach it.
. "$CHECKS/lib.sh"
lab hosts "$L" 1; : >"$D/got"
cat >"$D/link.py" <<'PY'
import asyncio, fcntl, os, struct
def tun(name):
    fd = os.open('/dev/net/tun', os.O_RDWR); fcntl.ioctl(fd, 0x400454ca, struct.pack('16sH22x', name, 0x1001)); return fd
loop, near, far = asyncio.new_event_loop(), tun(b'near'), tun(b'far')
free = {near: 0, far: 0}
def carry(source, target):
    packet = os.read(source, 2000)
    free[target] = max(free[target], loop.time()) + len(packet) * 8 / 256_000
    loop.call_at(free[target] + 0.02, os.write, target, packet)
loop.add_reader(near, carry, near, far); loop.add_reader(far, carry, far, near)
loop.run_forever()
PY
cat >"$D/receiver.py" <<'PY'
import os, re, socket, sys
server = socket.create_server(('198.18.1.254', 514))
while True:
    with server.accept()[0] as connection, connection.makefile('rb') as stream, open(sys.argv[1] + '/got', 'ab') as out:
        if not os.path.exists(sys.argv[1] + '/down'):
            out.writelines(line + b'\n' for line in re.findall(rb'line-[a-z]+-\d\d', stream.read()))
PY
background 0 python3 "$D/link.py"
within 10 on 0 ip link show far && on 0 ip link set near netns "lab-$L-1" || broken "no tun device"
on 0 ip addr add 198.18.1.254/24 dev far; on 0 ip link set far up; on 1 ip addr add 198.18.1.1/24 dev near; on 1 ip link set near up
background 0 python3 "$D/receiver.py" "$D"
up 1 --node-ip 198.18.0.1 --log-forward-url syslog+tcp://198.18.1.254
pod app; running pod/app
say() { k exec app -- sh -c "for i in \$(seq $2 $3); do echo line-$1-\$i; done >/proc/1/fd/1"; }
say before 10 10; within 20 grep before "$D/got" || broken "nothing is forwarded"
touch "$D/down"; for tens in 1 2 3; do say during "${tens}0" "${tens}9"; sleep 1.5; done; rm "$D/down"
say after 10 10; within 30 grep after "$D/got" || broken "forwarding does not resume"
count=$(grep during "$D/got" | sort -u | wc -l)
k get --raw /api/v1/nodes/n1/proxy/metrics | grep ^skiff_log_forward
[ "$count" = 30 ]; verdict $? "$count of the 30 lines of the outage arrived"
