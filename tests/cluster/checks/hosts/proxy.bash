# A server on host 1 that also has a private address and a name, and tinyproxy on host 0. Only the proxy can resolve the name.
PRIVATE=192.168.77.1
up 1 --tls-san $PRIVATE --tls-san api.lab.test --node-ip 198.18.0.1
lab hosts $L 3; on 1 ip address add $PRIVATE/32 dev lo || broken
for i in 0 2 3; do on $i ip route add $PRIVATE via 198.18.0.1 || broken; done
echo "$PRIVATE api.lab.test" >$D/hosts

proxy() {   # proxy PORT [LINES OF ITS CONFIGURATION]
  printf '%s\n' "Port $1" 'Listen 198.18.0.254' 'BasicAuth lab proxy-secret' "LogFile \"$D/proxy$1.log\"" "PidFile \"$D/proxy$1.pid\"" \
    'LogLevel Connect' 'MaxClients 100' "${@:2}" >$D/proxy$1.conf
  background 0 unshare --mount sh -c "mount --bind $D/hosts /etc/hosts && exec tinyproxy -d -c $D/proxy$1.conf"
  within 20 on 0 curl -s --noproxy '*' -m 2 http://198.18.0.254:$1 || broken "tinyproxy does not start"
}
proxy_url() { echo "http://lab:proxy%2Dsecret@198.18.0.254:$1"; }
agent() {   # agent HOST SERVER PROXY-URL
  printf '#!/bin/sh\nexec env -u NO_PROXY -u no_proxy HTTPS_PROXY=%s %s "$@"\n' $3 "$SKIFF_BIN" >$D/agent$1; chmod +x $D/agent$1
  lab stop $L $1; SKIFF_BIN=$D/agent$1 lab start $L $1 agent --server https://$2:6443 --token $AGENT_TOKEN
}
