#!/usr/bin/env bash
# One server cannot save the new key. `reencrypt` does not report success while that server has Secrets in plaintext.
. "$CHECKS/lib.sh"
up 1 --disable-agent; lab hosts $L 2; keys=$D/2/server/encryption-keys.json; value=$(openssl rand -hex 1500)
lab start $L 2 server --disable-agent --server $API --token $TOKEN
within 60 "[ \$(on 1 skiff member status | grep -cE '(leader|voter) +up') = 2 ]" || broken "n2 does not join"
k create secret generic s --from-literal a=$value || broken
# A mount point cannot be replaced by a rename.
mount --bind $keys $keys || broken
on 1 skiff secrets-encrypt enable
answer=$(on 1 skiff secrets-encrypt reencrypt 2>&1) || { [[ $answer = *n2* ]] && right "$answer"; broken "$answer"; }
files=$(grep -rlaF "$(printf %s $value | base64 -w 0 | fold -w 16 | head -n 50)" $D/2/server/db | wc -l)
verdict $files "reencrypt says '$answer', and $files files of n2 have the Secret in plaintext"
