#!/usr/bin/env bash
# After a pack or an index was damaged or lost, the next backup is whole, and so are the earlier backups of the same data.
# An earlier backup whose data the volume no longer has is reported as lost. CASES chooses among the kinds of damage.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
. "$here/damage.bash"
site 1; first_backup

survives overwritten-data 'flip $(data_pack)'
survives shortened-trees 'truncate -s 100 $(tree_pack)'
survives overwritten-index 'flip $(latest index)'
is "the first backup" Completed "$(phase volumebackup/first)"

survives lost-data 'rm $(data_pack) && head -c 1M /dev/urandom >$data/folder/large'
[ -n "${CASES:-}" ] || is "the first backup without its data" 'Failed .*damage.*' "$(phase volumebackup/first) $(field volumebackup/first .status.message)"
tally
