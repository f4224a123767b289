#!/usr/bin/env bash
# An installed agent has the server token in config.yaml, in a drop-in and in a token file. After its join the token is gone and the
# other settings stay, so that it starts again. A file outside of /etc may serve other machines, so it stays, and is reported.
. "$CHECKS/lib.sh"; . "$CHECKS/install/machine.bash"; here=$CHECKS/install
cases systemd <<'END'
booted; mkdir -p /other /etc/skiff/config.yaml.d
/new/skiff server --disable-agent --data-dir /other/data --node-name hub --write-kubeconfig /root/kc --token sesame-for-all >/other/log 2>&1 &
soon k get serviceaccount default || exit
printf '# mine\nserver: https://198.18.0.1:6443\ntoken: "sesame-for-all"\nmax-pods: 7\n' >/etc/skiff/config.yaml; chmod 640 /etc/skiff/config.yaml
chown 7:8 /etc/skiff/config.yaml
printf 'token: sesame-for-all\ntoken-file: /etc/skiff/token\n' >/etc/skiff/config.yaml.d/join.yaml; echo sesame-for-all >/etc/skiff/token
starts() { [ "$(grep -c "$1" /var/log/journal)" -ge ${2:-1} ]; }
# This machine has no container runtime, so the agent joins but does not get Ready.
SKIFF_INSTALL_SKIP_CHECK=true SKIFF_INSTALL_WAIT_SECS=1 /new/skiff install agent >/tmp/said 2>&1
soon starts 'removed the server token' 3 || { cat /tmp/said /var/log/journal; exit; }
is "files with the token" '' "$(grep -rl sesame-for-all /etc /var/lib /usr/local/bin)"
is "the other settings" '640 7:8 # mine server: https://198.18.0.1:6443 max-pods: 7' "$(echo $(stat -c '%a %u:%g' /etc/skiff/config.yaml; cat /etc/skiff/config.yaml))"
systemctl stop skiff-agent; cp /var/lib/skiff/agent/joined.json /tmp/joined; systemctl start skiff-agent
renewed() { ! cmp -s /var/lib/skiff/agent/joined.json /tmp/joined; }
is "the next start" 0 "$(soon renewed; echo $?)"

echo sesame-for-all >/other/token; echo 'token-file: /other/token' >/etc/skiff/config.yaml.d/join.yaml; systemctl restart skiff-agent
reported() { /new/skiff status 2>&1 | grep -q /other/token; }
is "a shared file is reported" 0 "$(soon reported; echo $?)"
is "a shared file stays" sesame-for-all "$(cat /other/token)"
END
