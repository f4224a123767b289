#!/usr/bin/env bash
# A snapshot and a clone are of one moment while two pods write several files through mappings, also if the clone's pod has another node
# of a shared file system. While a writer cannot be frozen, there is an Event and no copy. FILE_SYSTEM=xfs or btrfs runs it with reflinks.
. "$CHECKS/lib.sh"
. "$CHECKS/copies/trees.bash"
disk_at $D/shared ${FILE_SYSTEM:-ext4} 600M
cc -static -o $D/counter $here/counter.c || broken "no C compiler"
up 2; define_snapshots
k -n kube-system create configmap local-path-config --from-literal 'config.json={"sharedFileSystemPath": "'$D/shared'"}' >/dev/null
k annotate --overwrite storageclass local-path defaultVolumeType=hostPath >/dev/null
filled db n2 note; dir=$(directory_of db); cp $D/counter $dir; mkdir $dir/sub
for file in {a,b}{1,2} sub/{a,b}3; do head -c 8M /dev/zero | tr '\0' '\1' >$dir/$file; done
counts() { pod $1 "cd /data; exec ./counter ${1}1 sub/${1}3 ${1}2" "nodeName: $2, volumes: [{name: d, persistentVolumeClaim: {claimName: db}}]" \
  'volumeMounts: [{name: d, mountPath: /data}]'; running pod/$1; }
numbers() { local file; for file in ${2}1 sub/${2}3 ${2}2; do head -c 8 $1/$file; tail -c 8 $1/$file; done | od -An -v -tu8 -w8; }
# At any moment, the numbers of a writer fall at most once, by one.
moment() { local w; for w in a b; do numbers $1 $w | awk 'NR == 1 { first = $1 } NR > 1 && $1 > last || first - $1 > 1 { print "torn" } { last = $1 }'; done | grep -m 1 . || echo whole; }
event() { within 60 "warnings involvedObject.name=$1 | grep '$2'" && echo yes; }
counts a n2; counts b n2

snapshot busy db; await "the snapshot" 'taken busy'
is "the snapshot" whole "$(moment $(snapshot_path busy))"
claim elsewhere n1 "$(clone_of db)"; bound elsewhere
is "the clone for another node" whole "$(moment $(directory_of elsewhere))"
# shellcheck disable=SC2034 # The code given to works uses it.
before=$(numbers $dir a); is "the pods go on" yes "$(works '[ "$(numbers $dir a)" != "$before" ]')"

k delete pod b >/dev/null; counts b n1; claim two-nodes n1 "$(clone_of db)"
is "with writers on two nodes" 'yes Pending' "$(event two-nodes 'cannot freeze that pod') $(phase pvc/two-nodes)"
k delete pod/b pvc/two-nodes >/dev/null

(cd $dir && exec ./counter b1 sub/b3 b2) & intruder=$!
k annotate pvc db volume.skiff.io/freeze-timeout=0s >/dev/null; snapshot unfrozen db
is "without a freeze" 'yes fails' "$(event unfrozen 'freeze-timeout forbids') $(outcome taken unfrozen)"
k delete pod a >/dev/null; claim from-host n2 "$(clone_of db)"
is "with a writer on the host" 'yes Pending' "$(event from-host 'is not frozen') $(phase pvc/from-host)"
kill $intruder; bound from-host; await "the snapshot that has waited" 'taken unfrozen' 150
is "the copies after the writers have ended" 'whole whole' "$(moment $(directory_of from-host)) $(moment $(snapshot_path unfrozen))"
tally
