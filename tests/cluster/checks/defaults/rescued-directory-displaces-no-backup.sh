#!/usr/bin/env bash
# `skiff restore` keeps a surviving directory unasked only if it has all that the newest backup has. For any other directory, it names
# the difference, and the pods wait. No directory is replaced before the answer. NEW_HOST=2 restores under another node name.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
site 1
declare -A directory difference=([half]='2 missing' [cut]='1 shorter' [copied]='3 written later' [touched]='1 written later'
  [padded]='1 written later' [undeleted]='1 more from before' [tidied]='1 missing' [empty]='4 missing')
whole=(same grown); names=("${whole[@]}" "${!difference[@]}")
for name in "${names[@]}"; do
  filled $name n1 monday; directory[$name]=$(directory_of $name)
  (cd ${directory[$name]} && mkdir rows && seq 1000 >rows/a && seq 9 >rows/b && touch -d yesterday note rows/* && echo old >lock && touch -d yesterday lock)
  cp -a ${directory[$name]} $D/$name.image
  rm ${directory[$name]}/lock; [ $name = undeleted ] || { rm $D/$name.image/lock; echo friday >${directory[$name]}/note; }
  request VolumeBackup $name "claimName: $name"
done
for name in "${names[@]}"; do completes volumebackup/$name; done
must on 1 skiff snapshot save --name last --kubeconfig $D/kc
power_off 1

put_back() { rm -r ${directory[$1]}; cp $2 $D/$1.image ${directory[$1]}; }
rm ${directory[half]}/rows/*; truncate -s 100 ${directory[cut]}/rows/a; rm -r ${directory[empty]:?}/*
put_back copied -r
put_back touched -a; touch ${directory[touched]}/{.,note}
put_back padded -a; echo more >>${directory[padded]}/note; touch ${directory[padded]}
put_back undeleted -a; touch ${directory[undeleted]}
# These two are newer than their backups.
rm ${directory[tidied]}/rows/b; echo saturday | tee -a ${directory[tidied]}/note ${directory[grown]}/{note,new} >/dev/null

mv $D/1/storage $D/disk; rm -rf "${D:?}/1"; host=${NEW_HOST:-1}; lab hosts $L $host
mkdir -p $D/$host/agent/images; cp $D/busybox.tar $D/$host/agent/images; mv $D/disk $D/$host/storage
restore() { on $host timeout $((200 * SLOWDOWN)) skiff restore --data-dir $D/$host --node-name n$host "$@" 2>&1 </dev/null; }
must restore --step snapshot --snapshot "$(basename $STORE/last-*)" --token $TOKEN "${DESTINATION[@]}"
lab start $L $host server --write-kubeconfig $D/kc --token $TOKEN --volume-backup-schedule-cron never "${DESTINATION[@]}"
# Under another name, an empty directory is not taken for the volume's.
[ $host = 1 ] || unset 'difference[empty]'

said=$(restore --step volumes --kubeconfig $D/kc); is "the exit code" 1 $?; echo "$said"
for name in "${!difference[@]}"; do
  is "the question about $name" ".*the backup $name, or incomplete: .* ${difference[$name]}.*" "$(grep "^default/$name: failed" <<<"$said")"
done
is "questions" ${#difference[@]} "$(grep -c ': failed: ' <<<"$said")"
user half half; is "what a pod finds in the newer directory" 'friday saturday' "$(first_sight grown note | xargs)"
is "the pod of the half directory" Pending "$(phase pod/half)"; k delete pod half >/dev/null

must volume restore half --backup half --keep-old-data --yes
must restore --step volumes --keep-directories --kubeconfig $D/kc
is "the restored files" 1009 "$(cat $(directory_of half)/rows/* | wc -l)"
is "the directory that its owner has kept" 'friday saturday' "$(first_sight tidied note | xargs)"
tally
