#!/usr/bin/env bash
# Linux does not fragment VXLAN over IPv6, so on a link of 1280 bytes large packets are lost. `skiff status` names the MTU until it is raised.
. "$CHECKS/lib.sh"
. "$CHECKS/networks/dual-stack.bash"
dual_stack 1280 6
names_mtu() { on 1 skiff status --data-dir $D/1 --kubeconfig $D/kc 2>&1 | grep 'MTU of 1280'; }
is "skiff status names the MTU" yes "$(works names_mtu)"

for i in 1 2; do on $i ip link set eth0 mtu 1350; on 0 ip link set h$i mtu 1350; done
is "the report ends" yes "$(works '! names_mtu')"
is "a packet of 1280 bytes" yes "$(works on 1 ping -c1 -W2 -s 1232 fd00:42:0:1::1)"
tally
