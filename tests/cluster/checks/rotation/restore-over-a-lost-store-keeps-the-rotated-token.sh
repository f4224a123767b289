#!/usr/bin/env bash
# The store is lost after `skiff token rotate`, and an older snapshot is restored in place. The retired token stays retired, although
# the configuration still names it.
. "$CHECKS/lib.sh"
up 1 --disable-agent
on 1 skiff snapshot save && on 1 skiff token rotate --new-token new-token-new-token || broken
within 10 "skiff token -d $D/1 | grep -q :new-token" || broken "the token is not saved"
lab stop $L 1; mv $D/1/server/db $D/db.lost
on 1 skiff snapshot restore $D/1/server/snapshots/on-demand-* -d $D/1 --token $TOKEN || broken
lab start $L 1; within 60 k get --raw /readyz || broken "n1 does not start"
is "the retired token" 401 "$(join a $TOKEN)"; is "the new token" 200 "$(join b new-token-new-token)"
tally
