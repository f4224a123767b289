#!/usr/bin/env bash
# A rotation of the token gives a claim a second repository. A restore takes the newest backup of both, and does not go back to the
# first repository because the second one is damaged or gone.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
note() { cat $(directory_of db)/note; }
site 1
filled db n1 early; backup db early
TOKEN=new-token-new-token; must on 1 env SKIFF_DATA_DIR=$D/1 skiff token rotate --new-token $TOKEN
echo late >$(directory_of db)/note; backup db late
files=$STORE/volumes/$(repository_of late)
[ "$(repository_of late)" != "$(repository_of early)" ] || broken "the claim has only one repository"

echo present >$(directory_of db)/note; must volume restore db --yes
is "the data after a plain restore" late "$(note)"

truncate -s 100 $files/snapshots/*
is "a damaged second repository" '.*late is damaged.*--backup early.*' "$(volume restore db --yes 2>&1)"
rm -r $files
is "a lost second repository" '.*late is missing.*--backup early.*' "$(volume restore db --yes 2>&1)"
is "the data after these" late "$(note)"

must volume restore db --backup early --yes
is "the data of a backup in the first repository" early "$(note)"
tally
