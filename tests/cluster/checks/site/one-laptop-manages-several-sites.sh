#!/usr/bin/env bash
# `skiff kubeconfig` prints a file that works on another computer. There, every command reaches the site of `--context`, or fails and says
# that it must run on a machine. On a server of another cluster, each command says which one it takes.
. "$CHECKS/lib.sh"
own_etc; mkdir -p $D/home/.kube $D/nas; export HOME=$D/home
# The site "shop" has the servers n1 and n2, and the site of n3 has no name.
shop=(--disable-agent --alert-site shop --tls-san 198.18.0.77 --control-plane-vip 198.18.0.100 "--volume-backups=$D/nas")
up 1 "${shop[@]}"; lab hosts $L 3
lab start $L 2 server --server $API --token $TOKEN --write-kubeconfig $D/kc2 "${shop[@]}"
lab start $L 3 server --disable-agent --write-kubeconfig $D/kc3 --tls-san 198.18.0.78
within 60 'on 2 kubectl --kubeconfig $D/kc2 get ns default && on 3 kubectl --kubeconfig $D/kc3 get ns default && on 0 curl -sk -m 1 https://198.18.0.100:6443' || broken "no sites"

at() { on $1 env -u KUBECONFIG "${@:2}" </dev/null; }
said() { local text; text=$("$@" 2>&1); echo "$? $(tr '\n' ' ' <<<"$text")"; }
laptop() { said at 0 skiff "$@"; }
view() { kubectl config view --kubeconfig $1 -o jsonpath='{.clusters[0].name} {.users[0].name} {.current-context} {.clusters[0].cluster.server}'; }

for command in "snapshot list" "snapshot save" "member list" "volume list" kubeconfig; do is "$command without a kubeconfig" "1 .*server.*" "$(laptop $command)"; done

at 1 skiff kubeconfig --kubeconfig $D/kc >$D/shop.yaml; at 3 skiff kubeconfig --kubeconfig $D/kc3 >$D/n3.yaml
is "a site with a virtual IP" "shop shop shop https://198.18.0.100:6443" "$(view $D/shop.yaml)"
is "a site whose --tls-san leads nowhere" "n3 n3 n3 https://198.18.0.3:6443" "$(view $D/n3.yaml)"
on 3 ip addr add 198.18.0.78/24 dev eth0; on 3 ip addr add 198.18.0.79/24 dev eth0
at 3 skiff kubeconfig --kubeconfig $D/kc3 --name 12 >$D/san.yaml; at 3 skiff kubeconfig --kubeconfig $D/kc3 --api-url https://198.18.0.79:6443 >$D/forwarded.yaml
is "a site with a --tls-san" "12 12 12 https://198.18.0.78:6443" "$(view $D/san.yaml)"
for file in shop n3 san forwarded; do is "stock kubectl with $file.yaml" "0 .*system:admin.*" "$(said at 0 kubectl --kubeconfig $D/$file.yaml auth whoami)"; done
is "a number as the context" "0 .*n3.*" "$(laptop member list --kubeconfig $D/san.yaml --context 12)"

KUBECONFIG=$D/n3.yaml:$D/shop.yaml kubectl config view --flatten >$HOME/.kube/config
is "the current context" "0 .*n3.*" "$(laptop member list)"
is "a list in KUBECONFIG" "0 .*n1.*" "$(said on 0 env KUBECONFIG=$D/n3.yaml:$D/shop.yaml skiff member list --context shop)"
is "an unknown context" '1 .*no context "shp".*n3, shop.*' "$(laptop member list --context shp)"
is "an empty context" '2 .*' "$(laptop member list --context '')"
is "the list of a site without snapshots" "0 .*no snapshots.*" "$(laptop snapshot list)"

# The other site is down, so a command that ignored --context would fail to connect.
lab stop $L 3
at 2 skiff snapshot save --kubeconfig $D/kc2 --name second >/dev/null; at 1 skiff snapshot save --kubeconfig $D/kc --name first >/dev/null
while IFS='|' read -r command answer; do is "$command" "$answer" "$(laptop $command --context shop)"; done <<'END'
status|[01] .*n2.*
status -n default|0 .*
status namespace/default|0 .*
ui --print-url|0 https://198.18.0.100:6443/.*
wait --timeout-secs 0|1 .*no node is Ready yet.*
token create abcdef.0123456789abcdef|0 K10.*
token list|0 .*abcdef.*
token delete abcdef|0 .*
member list|0 .*n2.*
member status|0 .*n2.*
member promote none|1 .*not found.*
member remove none|1 .*not found.*
node remove none --yes|1 [^:]*: [^:]*none.*
secrets-encrypt status|0 .*n2.*
secrets-encrypt enable|0 .*
secrets-encrypt rotate|0 .*
secrets-encrypt reencrypt|0 .*
secrets-encrypt disable|0 .*
certificate rotate client-auth-proxy|0 rotated.*
certificate local-ca|1 .*there is no local CA.*
snapshot save|0 saved .*
snapshot list|0 .* first-n1-[^ ]*  destination,n1 .*
snapshot list|0 .* second-n2-[^ ]*  destination,n2 .*
volume list|0 .*
volume backups|0 .*
volume backup none|1 [^:]*: [^:]*none.*
volume restore none --yes|1 [^:]*: [^:]*none.*
volume move none --to n1 --yes|1 [^:]*: [^:]*(none|n1).*
volume convert none --to local|1 [^:]*: [^:]*none.*
volume choose none --yes|1 [^:]*: [^:]*none.*
volume undelete none|1 [^:]*: [^:]*none.*
volume forget none --yes|1 [^:]*: [^:]*none.*
alert test|1 .*alert-url.*
access grant ci -n default|0 .*198.18.0.100.*
access list|0 .*ci.*
access revoke ci -n default|0 .*
kubeconfig|0 .*https://198.18.0.100:6443.*
logs|0 .*
kubectl get namespace default|0 .*
END

for command in token "certificate list" "snapshot prune" "snapshot verify x" "snapshot ls x" "snapshot get x y" "snapshot restore x" "volume restic-env" \
  restore migrate check install upgrade rollback killall uninstall; do
  is "$command with --context" "2 .*run it on a machine.*" "$(laptop $command --context shop)"
done
for command in token "certificate list" "snapshot prune"; do is "$command on the laptop" "1 .*run this .*on (a|the) server.*" "$(laptop $command)"; done
for command in upgrade rollback restore "volume restic-env" "snapshot restore x" "crictl ps"; do is "$command on the laptop" "1 .+" "$(laptop $command)"; done
chmod -R a+rX $HOME; chmod o+x $D $D/..
for command in "member list" "snapshot list" "volume list"; do
  is "$command without root" "0 .*" "$(said at 0 setpriv --reuid 1000 --regid 1000 --clear-groups skiff $command --context shop)"
done

kubectl config unset current-context >/dev/null
is "no current context" "1 .*--context.*" "$(laptop member list)"

# n3 is a server of its own cluster, and its user's kubeconfig is for the shop.
lab start $L 3; within 60 at 3 skiff member list --kubeconfig $D/kc3 || broken "n3 does not return"
mkdir -p /etc/skiff; printf 'data-dir: %s\nwrite-kubeconfig: %s\n' $D/3 $D/kc3 >/etc/skiff/config.yaml
server() { said at 3 skiff "$@"; }
listed() { said on 3 env KUBECONFIG=$D/shop.yaml skiff "$@"; }
kubectl config use-context n3 >/dev/null
is "a server with a kubeconfig of its own cluster" "0 saved $D/3/.*" "$(server snapshot save --name own)"
is "its own list" "0 .* $D/3/server/snapshots/own-.*" "$(server snapshot list)"
is "its own token" "0 K10.*" "$(server token)"
kubectl config use-context shop >/dev/null
for command in "member list" "snapshot save" "snapshot list" token "certificate list" "volume list" config; do
  is "$command between two clusters" "0 note: this is the cluster of this machine.*" "$(server $command)"
done
for command in token "certificate list" "snapshot prune --keep 0"; do is "$command with KUBECONFIG of the shop" "1 .*another cluster.*" "$(listed $command)"; done
is "snapshot list with KUBECONFIG of the shop" "0 .*first-n1.*" "$(listed snapshot list)"
is "snapshot list with --context" "0 .*first-n1.*" "$(server snapshot list --context shop)"
is "status between two clusters" "0 note: this is the cluster of this machine.*n3.*" "$(server status)"
is "status with --context" "[01] .*n2.*" "$(server status --context shop)"
is "member list with --context" "0 .*n2.*" "$(server member list --context shop)"
is "the server by its kubeconfig" "0 .*n3.*" "$(server member list --kubeconfig $D/kc3)"
is "the server by its directory" "0 .*own-n3.*" "$(listed snapshot list --data-dir $D/3)"
rm /etc/skiff/config.yaml

lab stop $L 2
is "the list while a server is down" "1 .*second-n2-[^ ]*  destination .*lacks the snapshots of server n2.*" "$(said at 1 skiff snapshot list --kubeconfig $D/kc)"
tally
