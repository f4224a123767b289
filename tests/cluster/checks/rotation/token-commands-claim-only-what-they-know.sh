#!/usr/bin/env bash
# A witness prints no token that was retired. A new token that is refused is not reported as one that may have replaced the old one.
. "$CHECKS/lib.sh"
. "$CHECKS/servers/servers.bash"
servers 2; lab hosts $L 3; server 3 --witness
within 60 test -e $D/3/server/token || broken "the witness does not join"
for kubeconfig in kc kc2; do
  is "a token that is not ASCII, with $kubeconfig" '[a-zA-Z]+: the new token may contain only printable ASCII characters' \
    "$(on 1 skiff token rotate --new-token 'schlüssel-schlüssel' --kubeconfig $D/$kubeconfig 2>&1)"
done
within 20 on 1 skiff token rotate --new-token new-token-new-token || broken "the token is not rotated"
is "the same rotation again, through another server" 'K10.*:new-token-new-token' \
  "$(on 1 skiff token rotate --new-token new-token-new-token --kubeconfig $D/kc2 2>/dev/null)"
is "the token of the witness" '.*this is a witness.*' "$(skiff token -d $D/3 2>&1)"
tally
