#!/bin/bash
# memory.sh - runs on an agent. Prints three numbers in KiB: the PSS of skiff and its helpers, its anonymous part, and the kernel's memory.
set -euo pipefail
sync
echo 3 >/proc/sys/vm/drop_caches

rollups=()
for process in /proc/[0-9]*; do
  read -r name <"$process/comm" || continue
  if [[ $process/exe -ef /usr/local/bin/skiff || $name == @(skiff*|drbdsetup*) ]]; then rollups+=("$process/smaps_rollup"); fi
done 2>/dev/null

# The kernel has what is neither free, nor a page of a process or a file, nor a cache of its own. Free pages also wait in lists of each processor.
awk '$1 == "Pss:" { pss += $2 } $1 == "Pss_Anon:" { anonymous += $2 }
  FILENAME == "/proc/meminfo" && $1 == "MemTotal:" { kernel += $2 }
  FILENAME == "/proc/meminfo" && $1 ~ /^(MemFree|Active|Inactive|Unevictable|SReclaimable):/ { kernel -= $2 }
  FILENAME == "/proc/zoneinfo" && $1 == "count:" { kernel -= 4 * $2 }
  END { print pss + 0, anonymous + 0, kernel }' /proc/meminfo /proc/zoneinfo "${rollups[@]}"
