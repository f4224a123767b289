#!/usr/bin/env bash
# components.sh BINARY - idle RSS of a server with its node: with all packaged components, and without each.
#
# Needs root. The servers run at the same time, each in a network namespace of its own.
set -euo pipefail
binary=$(realpath "$1")
. "$(dirname "$0")/../tools/lab/local-server.sh"

measure() {
  start_server "$(mktemp -d)" ${1:+--disable $1}
  sleep 30
  awk -v name="${1:-nothing}" '/VmRSS/ {printf "| without %-20s | %.1f MiB |\n", name, $2 / 1024}' "/proc/$server/status"
}

export binary
export -f measure start_server
for name in '' traefik gateway-api servicelb local-storage metrics-server coredns helm-controller dashboard logging upgrade-controller; do
  "$(dirname "$0")/../tools/lab/isolate" bash -c 'measure "$0"' "$name" &
done
wait
