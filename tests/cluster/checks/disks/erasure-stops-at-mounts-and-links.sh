#!/usr/bin/env bash
# Erasing a pod's directory, its logs or a claim leaves alone what is only mounted or linked there.
# Pruning audit logs leaves the other files of their folder alone.
. "$CHECKS/lib.sh"
. $here/claims.bash
mkdir $D/audit; echo '{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: None}]}' >$D/policy.yaml
touch $D/audit/{audit-2001-01-01T00-00-00.000.log,audit-2001-01-01T00-00-00.000.log.gz,audit-notes.log,other-2001-01-01T00-00-00.000.log}
up 1 --audit-policy-file $D/policy.yaml --audit-log-path $D/audit/audit.log
is "the files beside the audit log" 'audit-2001-01-01T00-00-00.000.log.gz audit-notes.log audit.log other-2001-01-01T00-00-00.000.log' \
  "$(cd $D/audit && LC_ALL=C && echo *)"

claim notes
pod user '' 'volumes: [{name: v, persistentVolumeClaim: {claimName: notes}}, {name: e, emptyDir: {}}]' 'volumeMounts: [{name: v, mountPath: /v}, {name: e, mountPath: /e}]'
running pod/user; uid=$(field pod/user .metadata.uid)
declare -A places=([claim]=$(path_of notes) [emptyDir]=$(find $D/1 -path "*/$uid/volumes/*empty-dir/e") [logs]=$(find $D/1 -name "default_user_$uid" -not -path '*/.history/*'))
for name in "${!places[@]}"; do
  place=${places[$name]}; [ -d "$place" ] || broken "no directory of $name"
  mkdir -p $D/own/$name/{mounted,linked}/sub $place/deep/mounted; touch $D/own/$name/{mounted,linked}/{file,sub/file}
  # A bind mount of the same file system: the device number does not tell it.
  mount --bind $D/own/$name/mounted $place/deep/mounted && ln -s $D/own/$name/linked $place/deep/linked || broken
done

k delete pod user --wait=false >/dev/null; k delete pvc notes --wait=false >/dev/null
is "the pod's directories go" yes "$(works "! test -e ${places[emptyDir]} && ! test -e ${places[logs]}")"
is "the mount in the claim is reported" yes "$(works 'warnings | grep -E "VolumeFailedDelete|DirectoryKept"')"
for name in "${!places[@]}"; do is "files that were mounted or linked in $name" 4 "$(find $D/own/$name -name file | wc -l)"; done
tally
