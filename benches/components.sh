#!/usr/bin/env bash
# components.sh BINARY - idle RSS of a server with its node: with all packaged components, and without each.
#
# Needs root. The servers run at the same time, each in a network namespace of its own.
set -euo pipefail
binary=$(realpath "$1")

measure() {
  local data
  data=$(mktemp -d)
  "$binary" server --config /dev/null --data-dir "$data" --write-kubeconfig "$data/kubeconfig" ${1:+--disable $1} 2>/dev/null &
  sleep 30
  awk -v name="${1:-nothing}" '/VmRSS/ {printf "| without %-20s | %.1f MiB |\n", name, $2 / 1024}' "/proc/$!/status"
}

export binary
export -f measure
for name in '' traefik gateway-api servicelb local-storage metrics-server coredns helm-controller dashboard logging upgrade-controller; do
  "$(dirname "$0")/../tools/lab/isolate" bash -c 'measure "$0"' "$name" &
done
wait
