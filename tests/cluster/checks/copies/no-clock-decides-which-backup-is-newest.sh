#!/usr/bin/env bash
# A backup that was made while the clock was ahead does not stay the newest. Stock restic writes two such backups: one with the tags of
# this version, and one with those of 0.3.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
site 1
filled db n1 first; backup db first
repository=$(repository_of first)
incarnation=$(field volumebackup/first .status.provenance.incarnation)
ahead() { must stock $repository backup --stdin --stdin-filename data --time "$(date -d "$1" '+%F %T')" --tag "skiff,consistency=Unused,$2" <<<ahead; }
ahead '4 minutes' name=old-format
ahead '1 year' "name=next-year,incarnation=$incarnation,sequence=$(date -d '1 year' +%s)"

# A restart, so that they do not count as backups that somebody else has made while the leader ran.
lab stop $L 1; lab start $L 1; await "the server" 'k get volumebackups && ready n1'
echo newest >$(directory_of db)/note; backup db newest
await "all objects" '[ $(completed db | wc -l) = 4 ]'

echo damaged >$(directory_of db)/note
must volume restore db --yes
is "the data" newest "$(cat $(directory_of db)/note)"
echo damaged >$(directory_of db)/note
request VolumeRestore default 'claimName: db'; completes volumerestore/default
is "the data after a VolumeRestore without a name" newest "$(cat $(directory_of db)/note)"
tally
