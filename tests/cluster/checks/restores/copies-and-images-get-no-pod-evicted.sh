#!/usr/bin/env bash
# Clones, restores, moves, imports and pulls that do not fit above the node's eviction threshold stop, and give back their space.
# The node reports no pressure, and its pod stays.
. "$CHECKS/lib.sh"
. "$CHECKS/copies/trees.bash"
disk_at $D/1 ext4 1G -m 0
R=198.18.0.254:5000; lab hosts $L 1; echo "mirrors: {'$R': {endpoint: ['http://$R']}}" >$D/r.yaml
head -c 60M /dev/zero | tr '\0' a >$D/blob; mkimage large:lab $D/large.tar $D/blob=blob >/dev/null
background 0 python3 $CHECKS/registry.py $D/large.tar
site 2 --eviction-hard 'nodefs.available<30%' --private-registry $D/r.yaml --disable-default-registry-endpoint
pod bystander '' 'nodeName: n1'; running pod/bystander
filled here n1 note; filled there n2 note
for name in here there; do cp $D/blob $(directory_of $name)/; done
backup here saved

# 40 MiB above the threshold: less than each of these needs, and far more than 5 % of the disk.
floor_kib=$(($(df -k --output=size $D/1 | tail -n 1) * 3 / 10))
leave_free $D/1 $((floor_kib + 40 * 1024))
gave_way() {
  is "$1: its space is free again" yes "$(works '[ "$(free_kib $D/1)" -gt $((floor_kib + 30 * 1024)) ]')"
  is "$1: the pod, and Events of evictions" 'Running ' "$(phase pod/bystander) $(warnings reason=EvictionThresholdMet)"
}

claim clone n1 "$(clone_of here)"
is "a clone fails" yes "$(works 'warnings involvedObject.name=clone | grep -E "would stay free|too little free space"')"
k delete pvc clone >/dev/null; gave_way clone
is "a restore" fails "$(outcome volume restore here --yes)"; gave_way restore
is "a move" fails "$(outcome volume move there --to n1)"; gave_way move

ln -s $D/large.tar $D/1/agent/images/large.tar
is "an import is stopped" yes "$(works "grep -a 'cannot import.*too little free space' $D/1.log")"
rm $D/1/agent/images/large.tar; gave_way import

k run large --image $R/public:1 --overrides '{"spec":{"nodeName":"n1","terminationGracePeriodSeconds":0}}' -- sleep 1d >/dev/null
is "a pull is stopped" yes "$(works 'warnings involvedObject.name=large | grep "too little free space"')"
sleep 12; gave_way pull

rm $D/1/ballast
is "the pull succeeds when there is room" yes "$(within 120 k wait --for condition=Ready --timeout 1s pod/large && echo yes)"
tally
