#!/usr/bin/env bash
# A tenant's pod claims a pool address before any Service has it: with heartbeats in the name of a node and with ARP, on its own link and
# inside VXLAN packets to the other node. Each node still takes the address when it is the only candidate. Needs perl.
. "$CHECKS/lib.sh"
up 2 --servicelb-pool 198.18.0.200; tenant a
mkimage perl:lab $D/perl.tar /usr/bin/perl >/dev/null && lab image $L $D/perl.tar || broken "no image with perl"
web default web
id() { printf %s $1 | sha256sum | cut -c1-16; }

editor a run sender --image perl:lab --image-pull-policy Never --overrides '{"spec":{"nodeName":"n2"}}' -- perl -e '
  $| = 1; open F, "/sys/class/net/eth0/ifindex" or die; $link = pack "SniSCCa8", 17, 0, scalar <F>, 0, 0, 6, "";
  $tunnel = pack "SnC4x8", 2, 8472, 198, 18, 0, 1; $ip = pack "C4", 198, 18, 0, 200; $mac = "\2\0\0\0\0\1"; $head = "\xff" x 6 . $mac;
  @frames = map { $head . "\x88\xb5skiff\1" . pack("H16", $_) . "\1" . "\0" x 10 . "\xff\xff$ip\2" } @ARGV;
  push @frames, $head . pack("nnnCCn", 0x806, 1, 0x800, 6, 4, 1) . $mac . $ip . "\0" x 6 . $ip;
  socket RAW, 17, 3, 0 or die; socket UDP, 2, 2, 0 or die; print "started\n";
  while (1) { for (@frames) { send RAW, $_, 0, $link; send UDP, pack("NN", 8 << 24, 1 << 8) . $_, 0, $tunnel } select undef, undef, undef, 0.1 }
' "$(id n1)" "$(id n2)" >/dev/null || broken "no pod"
within 90 'k -n a logs sender | grep started' || broken "the pod does not start"

for i in 1 2; do
  k label node n$((3 - i)) node.kubernetes.io/exclude-from-external-load-balancers= >/dev/null
  k label node n$i node.kubernetes.io/exclude-from-external-load-balancers- >/dev/null
  k expose pod web --name shop --type LoadBalancer --port 8080 --target-port 80 >/dev/null
  is "n$i takes the address" yes "$(within 20 "ip -n lab-$L-$i address | grep 198.18.0.200/" && echo yes)"
  is "it answers there" yes "$(within 20 on 0 curl -sf -m 2 198.18.0.200:8080 && echo yes)"
  k delete service shop >/dev/null
done
is "warnings" '' "$(warnings reason=AddressInUse)"; tally
