#!/usr/bin/env bash
# A volume moves under writes between agents that accept no connection, without a destination for backups. One command empties a node.
. "$CHECKS/lib.sh"
. "$here/backups.bash"
lab hosts $L 3
for agent in 2 3; do
  on $agent nft 'table inet nat_router { chain in { type filter hook input priority -10; iifname eth0 ct state new drop; }; }' || broken
done
up 3; separate_storage; writer db n2; filled idle n3 kept
old=$(directory_of db); uid=$(field pvc/db .metadata.uid)
head -c 3M /dev/urandom >$old/blob; chown 12:34 $old/blob; chmod 640 $old/blob; ln $old/blob $old/hard; ln -s /nowhere $old/soft
describe() { (cd $1 && stat -c '%N %u:%g %a %h %Y' blob hard soft && sha256sum blob) 2>&1 | tr -d "'\n"; }
before=$(describe $old)

must volume move db --to n3; writes db; mark db
is "the nodes of the volume and the pod" "n3 n3" "$(node_of db) $(field pod/db-0 .spec.nodeName)"
is "the claim" $uid "$(field pvc/db .metadata.uid)"
is "lost lines" 0 "$(lost db)"
is "other files" "$before" "$(describe $(directory_of db))"
is "the result" ".*$old stays for a day.*" "$(field volumemoves '.items[0].status.message')"

must volume move --all-from n3 --to n1; writes db; mark db
is "the listed nodes" "n1 n1" "$(volume list -o json | jq -r '[.volumes[].node] | join(" ")')"
is "lost lines after the second move" 0 "$(lost db)"
is "the unused volume" kept "$(cat $(directory_of idle)/note)"
is "instances that wrote beside another" 0 "$(overlaps db)"
is "holds" 0 "$(holds)"
tally
