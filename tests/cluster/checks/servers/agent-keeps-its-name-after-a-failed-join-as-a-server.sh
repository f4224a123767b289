#!/usr/bin/env bash
# An agent whose host name has changed becomes a server under its node's name, also if the first attempt had a wrong token.
. "$CHECKS/lib.sh"
up 1 --disable-agent; lab hosts $L 2
as_host() {   # as_host HOST-NAME skiff-arguments
  background 2 unshare --uts setsid sh -c 'hostname $1; echo $$ >$0; shift; exec "$@"' $D/2.pid $1 skiff "${@:2}" --server $API --data-dir $D/2
}
as_host old agent --token $TOKEN; within 60 ready old || broken; lab stop $L 2
as_host new server --token wrong-token-wrong-token --write-kubeconfig $D/kc2
within 30 "grep 'invalid or expired token' $D/background.log && ! alive 2" || broken
as_host new server --token $TOKEN --write-kubeconfig $D/kc2
name() { on 1 skiff member list 2>/dev/null | awk '/198.18.0.2:/ { print $1 }'; }
within 30 '[ -n "$(name)" ]' || broken "it does not join"
[ "$(name)" = old ]; verdict $? "the node old has joined as the server $(name)"
