#!/usr/bin/env bash
# A stale lock stops no backup. `skiff status` reports a missing restic, and a repository in which the scheduled check finds damage.
. "$CHECKS/lib.sh"
. "$here/backups.bash"
SKIFF_RESTIC=$D/bin/absent site 1 --volume-backup-check-cron '0 0 29 2 *'
filled data n1 first
await "a hint on restic" 'problems | grep "restic is not installed"'
lab stop $L 1; lab start $L 1; await "the server" 'k get --raw /readyz'
backup data first; repository=$(repository_of first); files=$STORE/volumes/$repository
is "the hint once restic is there" "" "$(problems | grep 'restic is not installed')"

# The lock of a restic that was killed: put back after its owner has ended. No check runs yet, whose lock would be exclusive.
hold_lock() { { within 60 "find $files/locks -regextype egrep -regex '.*/[0-9a-f]{64}' | xargs cp -t $D/locks"; echo data; } | stock $repository backup --stdin --tag by-hand; }
mkdir $D/locks; hold_lock >/dev/null; cp $D/locks/* $files/locks/ || broken "no lock"
backup data second
must volume forget first --yes --no-wait
await "the erasure" '! k get volumebackup first' 120

# Only after the stop: that may interrupt a prune, whose lock would delay the check by ten minutes.
lab stop $L 1
rm -f $files/locks/*
find $files/data -type f -delete
sed -i 's/^0 0 29 2 /* * * * /' $D/1.args; lab start $L 1
await "a report of the damage" 'problems | grep -iE "damaged|retention is stopped"' 200
is "the claim in the report" '.*default/data.*' "$(problems | grep -iE 'damaged|retention is stopped')"
tally
