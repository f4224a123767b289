#!/usr/bin/env bash
# A pod with a pre hook is frozen too, unless it says that the hook replaces the freeze. Without either, the backup is not consistent.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
site 1; writer db n1
must k annotate pod db-0 'volume.skiff.io/pre-backup=["cp", "/data/log", "/data/dump"]'
result() { backup db $1 >&2; echo "$(field volumebackup/$1 .status.consistency) $(grep -ac 'pods were frozen for a backup' $D/1.log)"; }

is "the guarantee and the freezes with a hook" 'Hooks 1' "$(result added)"
unpack added; is "the files" 'dump log' "$(cd $D/out/data && echo *)"

must k annotate pvc db volume.skiff.io/freeze-timeout=0s
is "without a freeze" 'Live 1' "$(result unfrozen)"

must k annotate pvc db volume.skiff.io/freeze-timeout-
must k annotate pod db-0 volume.skiff.io/pre-backup-replaces-freeze=true
is "with a hook that replaces the freeze" 'Hooks 1' "$(result replaced)"
tally
