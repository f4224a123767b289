#!/usr/bin/env bash
# short.sh BINARY - the owner of a replicated volume loses power, and its writer goes on with all rows on the other of two emulated machines.
# shellcheck source=tests/machine/replicated/trial.bash
. "$(dirname "$0")/trial.bash"

has_rows() { [ "$(wc -l <"$D/rows/file")" -ge 10 ]; }
# Only a lease that names the pod lets the pod fail over.
is_guarded() { k get node "vm$1" -o 'jsonpath={.metadata.annotations.failover\.skiff\.io/lease}' | grep file-0; }

write_rows() {
  start_writer file file file
  until_true has_rows
  await_paired
  owner=$(machine_of file)
  until_true is_guarded "$owner"
}

lose_owner() {
  local began=$SECONDS
  cut_power "$owner"
  until_true wrote_since file 0 "vm$((3 - owner))"
  say "the other machine writes after $((SECONDS - began)) s"
  # The machine boots while the rows are compared.
  boot "$owner" &
  booting=$!
  verify_rows file
}

pair_again() {
  wait "$booting"
  await_paired
  await_rows file
  check_rows file
  check_kernels
}

step start_cluster "$1" 2 file
step write_rows
step lose_owner
step pair_again
