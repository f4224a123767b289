#!/usr/bin/env bash
# The new EncryptionConfiguration of one server has a typing mistake, so that server goes on with the old key. `reencrypt` does not
# report success then: the operator would remove the old key next, and that server would not start again.
. "$CHECKS/lib.sh"
key() { echo "{name: $1, secret: $(printf %032d ${#1} | base64)}"; }
rules() { echo "{apiVersion: apiserver.config.k8s.io/v1, kind: EncryptionConfiguration, resources: [{resources: [secrets], providers: [{aesgcm: {keys: [$2]}}]}]}" >$D/new; mv $D/new $D/rules$1; }
for i in 1 2; do rules $i "$(key old)"; done
up 1 --disable-agent --encryption-provider-config $D/rules1; lab hosts $L 2
lab start $L 2 server --disable-agent --server $API --token $TOKEN --encryption-provider-config $D/rules2
within 60 "[ \$(on 1 skiff member status | grep -cE '(leader|voter) +up') = 2 ]" || broken "n2 does not join"
k create secret generic s --from-literal a=b || broken
rules 1 "$(key newer), $(key old)"; rules 2 "$(key newer) $(key old)"
within 20 "grep -q 'reloaded the encryption' $D/1.log && grep -q 'not reloaded' $D/2.log" || broken "the files are not read"
answer=$(on 1 skiff secrets-encrypt reencrypt 2>&1) || { [[ $answer = *n2* ]] && right "$answer"; broken "$answer"; }
for i in 1 2; do rules $i "$(key newer)"; done
within 20 grep -q 'reloaded the encryption' $D/2.log; lab stop $L 2; lab start $L 2
within 15 "[ \$(API=https://198.18.0.2:6443 admin /readyz) = 200 ]"; verdict $? "reencrypt says '$answer'; then n2 says: $(tail -n 1 $D/2.log | cut -c1-400)"
