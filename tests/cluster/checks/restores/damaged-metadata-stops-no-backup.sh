#!/usr/bin/env bash
# After damage to the config, a key, a lock, a snapshot or restic's cache, the next backup is whole. Earlier backups outlast a damaged
# key. If its spare is gone too, the claim gets a new repository, and the old one is kept. CASES chooses among the kinds of damage.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
. "$here/damage.bash"
site 1; first_backup

survives config 'flip $files/config'
survives key 'truncate -s 50 $(latest keys)'
survives lock-and-cache 'head -c 150 /dev/urandom >$files/locks/$(openssl rand -hex 32) &&
  find $D/1 -path "*/restic-cache/repositories/*" -type f -exec shred -n 0 -z -x {} +'
unpack first; is "the first backup" first "$(cat $D/out/data/note)"

survives snapshot 'truncate -s 100 $(latest snapshots)'
survives key-and-spare 'rm $files/spare && flip $(latest keys)'
[ -n "${CASES:-}" ] || is "snapshots of the old repository" '[1-9]' "$(find $files/lost/snapshots -type f | wc -l)"
tally
