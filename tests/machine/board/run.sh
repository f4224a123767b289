#!/usr/bin/env bash
# tests/machine/board/run.sh FILE [CUTS] - runs the file of a release on an emulated board with 512 MB and a slow disk.
#
# The board's root is read-only, and has only BusyBox, kernel modules and that file. After each boot, an application with a volume must
# resolve its Service and answer through its Ingress, and every acknowledged write must be there. Then the power is cut during further
# writes, CUTS times (default 2). The board has no network card.
# board.sh lists the requirements and variables.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
binary=$1 cuts=${2:-2}
dir=$("$here/board.sh" dir "$binary")
console=$dir/console.log

# Boots, waits for new writes and cuts the power. $1 counts the earlier boots, and $2 is the last acknowledged write.
boot_and_cut() {
  : >"$console"
  timeout 1800 "$here/board.sh" boot "$binary" "boots=$1 acknowledged=$2" -nic none &
  until grep -aq "^configmap/w$(($2 + 50)) " "$console"; do
    kill -0 $! 2>/dev/null || { tail -n 80 "$console"; echo "0 passed, 1 failed, 0 skipped"; exit 1; }
    sleep 0.2
  done
  kill -9 "$(cat "$dir/pid")"
  wait 2>/dev/null
  grep -a '^board:' "$console"
}

trap 'jobs -p | xargs -r kill 2>/dev/null || true' EXIT
"$here/board.sh" disks "$binary" "$here/init.sh"
acknowledged=0
for boots in $(seq 0 "$cuts"); do
  boot_and_cut "$boots" "$acknowledged"
  acknowledged=$(sed -n 's,^configmap/w\([0-9]*\) .*,\1,p' "$console" | tail -n 1)
done
echo "1 passed, 0 failed, 0 skipped"
