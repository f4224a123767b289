# dual_stack MTU FAMILY: a server and an agent with both IP families, on a link with that MTU. The tunnel runs over FAMILY, 4 or 6.
dual_stack() {
  local i ips=()
  lab hosts $L 2
  for i in 1 2; do
    on $i sh -ec "ip link set eth0 mtu $1; ip address add fd00:18::$i/64 dev eth0 nodad" && on 0 ip link set h$i mtu $1 || broken
    if [ $2 = 4 ]; then ips+=("198.18.0.$i,fd00:18::$i"); else ips+=("fd00:18::$i,198.18.0.$i"); fi
  done
  lab start $L 1 server --write-kubeconfig $D/kc --token $TOKEN --node-ip ${ips[0]} --tls-san 198.18.0.1 \
    --cluster-cidr 10.42.0.0/16,fd00:42::/56 --service-cidr 10.43.0.0/16,fd00:43::/112
  within 60 "[ -s $D/kc ] && k get serviceaccount default" || broken "no cluster: $(tail -n 1 $D/1.log)"
  lab start $L 2 agent --server $API --token $TOKEN --node-ip ${ips[1]}
  within 90 'ready n1 && ready n2' || broken "not all nodes are Ready: $(tail -qn 1 $D/[12].log)"
}
