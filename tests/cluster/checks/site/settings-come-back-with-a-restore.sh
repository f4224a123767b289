#!/usr/bin/env bash
# A site whose settings were made with `skiff config` is restored from a copy of its destination, with the token alone. A drill has the settings,
# but sends nothing, takes no address and writes to no destination. The real restore uses them, and says where its snapshots go now.
. "$CHECKS/lib.sh"; . "$CHECKS/failover/site.bash"; . "$here/settings.bash"
command -v restic >/dev/null || broken "restic is not installed"
machines server; laptop; receiver 8080; mkdir $D/nas $D/usb
config set volume-backups=$D/nas snapshot-retention=9 control-plane-vip=198.18.0.50 alert-heartbeat-url=http://198.18.0.254:8080/life \
  log-forward-url=http://198.18.0.254:8080 >/dev/null || broken
pod talker 'while echo line; do sleep 1; done'; running pod/talker
on 1 skiff snapshot save --kubeconfig $D/kc1 >/dev/null || broken "no snapshot"
power_off 1; cp -a $D/nas/. $D/usb/; contents() { find $D/nas $D/usb -type f -printf '%p %s\n' | sort; }
before=$(contents); : >$D/received

# restore HOST [flags]: the new machine has the name of the lost one.
restore() {
  lab hosts $L $1
  on $1 skiff restore --step snapshot --data-dir $D/$1 --config /dev/null --token $TOKEN --volume-backups $D/usb "${@:2}" >/dev/null 2>&1 || broken "no restore"
  lab start $L $1 server --write-kubeconfig $D/kc$1; admin_host=$1
  within 60 ready n$1 || broken "n$1 is not Ready: $(tail -n 1 $D/$1.log)"
  sed "s|https://127.0.0.1:|https://198.18.0.$1:|" $D/kc$1 >$D/laptop.yaml
  pod talker$1 'while echo line; do sleep 1; done' "nodeName: n$1"; running pod/talker$1
}

restore 2 --drill
is "a setting of the drill" '9 \(set by system:admin\)' "$(setting snapshot-retention)"
on 2 skiff snapshot save --kubeconfig $D/kc2 >/dev/null; sleep 12
is "what the drill has sent" '' "$(cat $D/received)"
is "the virtual IP in the drill" 000 "$(on 0 curl -sk -m 2 -o /dev/null -w '%{http_code}' https://198.18.0.50:6443)"
is "the destinations after the drill" same "$([ "$before" = "$(contents)" ] && echo same)"
power_off 2

restore 3
is "a sign of life and logs" yes "$(works "grep /life $D/received && grep /v1/logs $D/received")"
laptop 198.18.0.50; is "the virtual IP" yes "$(works config)"
reports "the destination" DestinationOfRestore :DestinationOfRestore
config set volume-backups=$D/nas >/dev/null; reports "the destination after the command" DestinationOfRestore ''
on 3 skiff snapshot save --name later --kubeconfig $D/kc3 >/dev/null
is "the place of a new snapshot" "$D/nas" "$(dirname $D/{nas,usb}/later-* | while read -r dir; do ls $dir/later-* >/dev/null 2>&1 && echo $dir; done)"
lab stop $L 3
is "the destination for a command on a stopped server" yes "$(on 3 skiff restore --step snapshot --data-dir $D/3 --config /dev/null --token $TOKEN | grep -q 'has the cluster already' && echo yes)"
tally
