#!/usr/bin/env bash
# `skiff member remove` of the leader succeeds at once, on the leader itself and on the server that takes over.
. "$CHECKS/lib.sh"
. "$here/servers.bash"
servers 3
leader() { on $1 skiff member list --kubeconfig $D/kc$1 | awk '/leader/ { print substr($1, 2) }'; }
remove() { on $1 skiff member remove n$2 --kubeconfig $D/kc$1 >$D/said 2>&1 && echo removed || cat $D/said; }
cp $D/kc $D/kc1; first=$(leader 1)
is "the leader removes itself" removed "$(remove $first $first)"

second=$(leader $((first % 3 + 1))); last=$((6 - first - second))
is "the last server removes the leader" removed "$(remove $last $second)"
is "the members" $last "$(leader $last)"
tally
