#!/usr/bin/env bash
# lab.sh BINARY [AGENTS] - runs a cluster with AGENTS emulated machines (2) for experiments, until it gets a signal or `end_lab`.
#
# In another shell, `. /var/tmp/skiff-replicated.env` defines the functions of the libraries in this directory. LAB_ENV names another file.
# shellcheck source=tests/machine/replicated/trial.bash
. "$(dirname "$0")/trial.bash"
env_file=${LAB_ENV:-/var/tmp/skiff-replicated.env}

rm -f "$env_file"
start_cluster "$1" "${2:-2}" postgres sqlite
echo "end_lab() { touch $D/done; }" | cat "$D/env" - >"$env_file"
say "the lab is ready: . $env_file"
until [ -e "$D/done" ]; do sleep 1; done
rm -f "$env_file"
