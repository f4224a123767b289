#!/usr/bin/env bash
# cases.sh BINARY [CASE]... - runs these cases of cases.bash on three emulated machines, or all of them.
# shellcheck source=tests/machine/replicated/trial.bash
. "$(dirname "$0")/trial.bash"
cases=("${@:2}")
[ ${#cases[@]} != 0 ] ||
  cases=(killed_skiff_that_waits_for_its_volume local_claim_beside_a_replicated_one shutdown_hands_over corrected_selector_frees_the_volume)

step start_cluster "$1" 3 file
for name in "${cases[@]}"; do step "$name"; done
step check_kernels
