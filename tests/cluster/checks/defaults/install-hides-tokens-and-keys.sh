#!/usr/bin/env bash
# A local user without root reads no token or key that the installer got as an argument, as in the tutorials: neither in a file, nor in
# the arguments of a process. The installer may also refuse such arguments. AS=variables is the control.
. "$CHECKS/lib.sh"; . "$CHECKS/install/machine.bash"; here=$CHECKS/install
saw=$({ echo "AS=${AS:-flags}"; cat <<'END'
booted
if [ $AS = flags ]; then
  /new/skiff install server --disable-agent --write-kubeconfig /root/kc --token hush-of-the-servers-0123456789 \
    --agent-token hush-of-the-agents-0123456789 --s3-secret-key hush-of-the-bucket --log-forward-url http://127.0.0.1:9 \
    --log-forward-header Authorization=hush-of-the-logs
else
  SKIFF_TOKEN=hush-of-the-servers-0123456789 SKIFF_AGENT_TOKEN=hush-of-the-agents-0123456789 SKIFF_S3_SECRET_KEY=hush-of-the-bucket \
    /new/skiff install server --disable-agent --write-kubeconfig /root/kc
fi >/tmp/said 2>&1 || { cat /tmp/said; grep -qi 'token' /tmp/said && echo RESULT refused; exit; }
chmod 755 / /etc; echo guest:x:1000:1000::/:/bin/sh >>/etc/passwd; echo guest:x:1000: >/etc/group
# The pattern must not match itself, since grep is among the processes.
look() { su guest -c "$1" 2>/dev/null | grep -ao 'hush-of-the-[a-z][a-z]*' | sort -u | tr '\n' ,; }
echo "RESULT installed files=$(look 'find /etc /usr/local/bin /var/lib -type f -size -100k -exec cat {} +') processes=$(look 'cat /proc/[0-9]*/cmdline')"
END
} | machine systemd); echo "$saw"
read -r word how files processes < <(tail -n 1 <<<"$saw"); [ "$word" = RESULT ] || broken "$(tail -n 1 <<<"$saw")"
[ $how = installed ] || right "the installer refuses secrets as arguments"
is "secrets in files that everybody reads" '' "${files#*=}"
is "secrets in the list of processes" '' "${processes#*=}"
tally
