#!/usr/bin/env bash
# benches/network.sh BINARY - network performance of a server and two agents on this machine, as a table.
#
# Needs root, containerd, nft, iperf3, ping, python3 and a static busybox. Everything runs in network namespaces of its own.
# SCALE=0.02 shrinks all counts and durations, to try the script.
set -euo pipefail
binary=$(realpath -e "${1:?usage: $0 BINARY}")
for program in containerd ctr nft iperf3 ping python3 busybox; do
  command -v "$program" >/dev/null || { echo "$program is not installed" >&2; exit 1; }
done
cd "$(dirname "$0")"
exec ../tools/lab/isolate --network loopback python3 -B network.py "$binary"
