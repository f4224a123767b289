#!/usr/bin/env bash
# A device uses the virtual IP and both addresses of a dual-stack Service. Events and `skiff status` say so. skiff takes each address when the
# device has given it up, gives it back when the device returns, and leaves none behind after `skiff killall`.
. "$CHECKS/lib.sh"
VIP=198.18.0.10; V4=198.18.0.200; V6=fd00:18::200
lab hosts $L 2; ip -n lab-$L-0 address add fd00:18::fe/64 dev lan nodad; ip -n lab-$L-1 address add fd00:18::1/64 dev eth0 nodad
ip -n lab-$L-1 -6 route add default via fd00:18::fe || broken "no IPv6"
device() { local a; for a in "${@:2}"; do ip -n lab-$L-2 address $1 $a dev eth0 2>/dev/null || broken "the device cannot $1 $a"; done; }
held() { ip -n lab-$L-1 -o address show dev eth0 | awk '$4 ~ /\/(32|128)$/ { sub("/.*", "", $4); print $4 }' | sort | xargs; }
holds() { within 20 "[ \"\$(held)\" = '$*' ]"; held; }
status() { on 1 skiff status --data-dir $D/1 2>&1; }
mac=$(ip -n lab-$L-2 -j link show eth0 | jq -r '.[0].address')

device add $VIP/32 $V4/32 $V6/64
up 1 --cluster-cidr 10.42.0.0/16,fd00:42::/56 --service-cidr 10.43.0.0/16,fd00:43::/112 --control-plane-vip $VIP --servicelb-pool $V4,$V6
web default web
apply <<<"{apiVersion: v1, kind: Service, metadata: {name: shop}, spec: {type: LoadBalancer, ipFamilyPolicy: RequireDualStack, selector: {run: web},
  ports: [{port: 8080, targetPort: 80}]}}"
for a in $VIP $V4; do
  is "an event about $a" yes "$(works "warnings reason=AddressInUse | grep '$a.*$mac'")"
  is "the status about $a" yes "$(works "status | grep -i $a | grep -i 'another machine'")"
done
is "addresses on the node" '' "$(held)"

device del $VIP/32 $V4/32
is "addresses while the device has only the IPv6 one" "$VIP $V4" "$(holds $VIP $V4)"
is "the status about $V6" yes "$(works "status | grep 'Another machine.*$V6'")"
device del $V6/64
is "addresses without the device" "$VIP $V4 $V6" "$(holds $VIP $V4 $V6)"
is "the Service at $V6" yes "$(works on 0 curl -gsf -m 2 "[$V6]:8080")"
is "the status without the device" yes "$(works "! status | grep -i 'another machine'")"

device add $V4/32
is "addresses after the device has returned" "$VIP $V6" "$(holds $VIP $V6)"
on 1 skiff killall --data-dir $D/1 >/dev/null || broken "killall fails"
is "addresses after killall" '' "$(held)"
is "routes after killall" '' "$(ip -n lab-$L-1 -6 route show $V6)"; tally
