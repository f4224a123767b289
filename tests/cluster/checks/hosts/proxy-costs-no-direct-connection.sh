#!/usr/bin/env bash
# With HTTPS_PROXY set, a private address bypasses the proxy, and an agent connects although the proxy is dead, hangs or refuses.
. "$CHECKS/lib.sh"
. "$CHECKS/hosts/proxy.bash"
proxy 3128; proxy 3129 'ConnectPort 443'; proxy 3130
kill -STOP "$(cat $D/proxy3130.pid)" || broken

agent 3 $PRIVATE "$(proxy_url 3128)"
is "a private address" yes "$(works ready n3)"
is "its connections through the proxy" 0 "$(grep -c "CONNECT $PRIVATE" $D/proxy3128.log)"

for way in hanging="$(proxy_url 3130)" refusing="$(proxy_url 3129)" dead="$(proxy_url 3131)" unauthenticated=198.18.0.254:3128 unsupported=socks5://198.18.0.254; do
  lab stop $L 2; : >$D/2.log; agent 2 198.18.0.1 "${way#*=}"
  is "${way%%=*} proxy" yes "$(works grep 'connected to a server' $D/2.log)"
done
tally
