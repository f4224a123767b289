#!/usr/bin/env bash
# `skiff restore` removes no node that is running, and none of its pods: neither by its name, nor with --replace-all-nodes.
. "$CHECKS/lib.sh"
. $here/backups.bash
site 2; filled db n2 precious; web default web n2; note=$(directory_of db)/note
uids() { field node/n2 .metadata.uid; field pod/web .metadata.uid; }; before=$(uids)
restore() { on 1 timeout $((100 * SLOWDOWN)) skiff restore --step volumes --data-dir $D/1 --node-name n1 --kubeconfig $D/kc "$@" 2>&1; }

is "naming the node" '.*n2 is running.*' "$(restore --replace-node n2)"
is "replacing all nodes" succeeds "$(outcome restore --replace-all-nodes)"
is "the node and its pod" "$before" "$(uids)"
is "its volume" precious "$(cat $note)"
tally
