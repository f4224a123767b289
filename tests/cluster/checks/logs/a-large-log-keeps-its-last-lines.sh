#!/usr/bin/env bash
# The last lines of a deleted container are forwarded and can be found, also if its log is larger than the history's limit.
# The limit here is the default for a /var/log of 50 MiB.
. "$CHECKS/lib.sh"
lab hosts "$L" 1; : >"$D/got"
cat >"$D/receiver.py" <<'PY'
import re, socket, sys
server = socket.create_server(('198.18.0.254', 514))
while True:
    with server.accept()[0] as connection, connection.makefile('rb') as stream, open(sys.argv[1] + '/got', 'ab') as out:
        out.writelines(line + b'\n' for line in re.findall(rb'started-up|last-words', stream.read()))
PY
background 0 python3 "$D/receiver.py" "$D"
up 1 --log-forward-url syslog+tcp://198.18.0.254 --log-history-max-size 2560Ki
pod app 'trap "echo last-words; exit" TERM; yes $(seq 100) | head -n 10000; echo started-up; sleep 1d & wait'; running pod/app
within 30 grep started-up "$D/got" || broken "nothing is forwarded"
sleep 6; k delete pod app --grace-period 10 >/dev/null; sleep 8
is "forwarded" last-words "$(grep last-words "$D/got")"
is "found" last-words "$(on 1 skiff logs last-words -o raw 2>&1)"
tally
