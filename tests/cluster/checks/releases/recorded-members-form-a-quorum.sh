#!/usr/bin/env bash
# Three servers of a release were killed, and n3 had missed the last write. With this build, n2 and n3 form a quorum, n1 follows,
# and each of them serves the recorded objects and takes writes.
. "$CHECKS/lib.sh"
. $here/fixtures.bash
for_each_release members.tar.xz
use_fixed_lab
lab hosts $L 3; unpack_recorded members.tar.xz $D

judge() {
  within 90 at $1 get --raw /readyz && within 30 at $1 get widgets || wrong "n$1 does not serve: $(tail -n 1 $D/$1.log)"
  is "how the objects of n$1 differ" '' "$(objects_at $1 | diff $D/objects.json - 2>&1)"
  is "a write to n$1" yes "$(works "at $1 create configmap of-n$1 --dry-run=client -o json | at $1 apply -f -")"
}

# n1 has founded the cluster, and is the --server of the others. They must find each other from their own records.
start_member 2; start_member 3
judge 2; judge 3
start_member 1
judge 1

is "the writes that n1 has missed" 2 "$(at 1 get configmap of-n2 of-n3 -o name | wc -l)"
is "the voters" "n1 n2 n3" "$(voters 1)"
tally
