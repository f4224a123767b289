#!/usr/bin/env bash
# The newest backup of a claim is unreadable, gone, or rewritten by stock restic. The command, a VolumeRestore and a failover name it
# and change nothing. An older backup is restored by its name, and a later backup ends the doubt.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
site 2
declare -A file
for name in cut unknown gone rewritten; do
  filled $name n2 old; backup $name $name-1
  echo new >$(directory_of $name)/note; backup $name $name-2
  echo present >$(directory_of $name)/note
  file[$name]=$STORE/volumes/$(repository_of $name-2)/snapshots/$(field volumebackup/$name-2 .status.snapshotId)
done
truncate -s 100 ${file[cut]} ${file[unknown]}; must k delete volumebackup unknown-2
rm ${file[gone]}
# restic 0.14 cannot repair snapshots, but its `tag` marks the new snapshot in the same way.
must stock $(repository_of rewritten-2) tag --add repaired ${file[rewritten]##*/}

declare -A named=([cut]=cut-2 [unknown]=$(basename ${file[unknown]} | cut -c 1-8) [gone]=gone-2 [rewritten]=rewritten-2)
for name in "${!named[@]}"; do
  is "$name: the command" ".*${named[$name]}.*--backup $name-1.*" "$(volume restore $name --yes 2>&1)"
  request VolumeRestore $name "claimName: $name"; await "the end of the restore" "has_ended volumerestore/$name"
  is "$name: a VolumeRestore" "Failed .*${named[$name]}.*" "$(phase volumerestore/$name) $(field volumerestore/$name .status.message)"
  is "$name: the data" present "$(cat $(directory_of $name)/note)"
done

must volume restore gone --backup gone-1 --yes
is "the data of a named backup" old "$(cat $(directory_of gone)/note)"
echo later >$(directory_of gone)/note; backup gone gone-3; echo present >$(directory_of gone)/note
must volume restore gone --yes
is "the data after a later backup" later "$(cat $(directory_of gone)/note)"

lab stop $L 2 KILL; must k taint node n2 node.kubernetes.io/out-of-service=x:NoExecute
request VolumeMove failover 'claimName: cut, fromBackup: true'; await "the end of the failover" 'has_ended volumemove/failover'
is "a failover" 'Failed .*cut-2.*' "$(phase volumemove/failover) $(field volumemove/failover .status.message)"
must volume restore cut --backup cut-1 --yes
is "a named backup after the loss of the node" 'n1 old' "$(node_of cut) $(cat $(directory_of cut)/note)"
tally
