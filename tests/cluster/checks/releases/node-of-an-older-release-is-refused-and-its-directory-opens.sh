#!/usr/bin/env bash
# A server and an agent run SKIFF_REFUSED_BINARY, which is two releases old. The server is upgraded directly, and then refuses the agent
# with the release to install first. The agent's pod runs on, and this build opens the agent's directory and keeps that container.
. "$CHECKS/lib.sh"
[ -x "${SKIFF_REFUSED_BINARY:-}" ] || skipped "set SKIFF_REFUSED_BINARY to the release before the previous one"
REFUSED=$(realpath "$SKIFF_REFUSED_BINARY"); NEW=$SKIFF_BIN
release_of() { "$1" --version | grep -oP '\+skiff\K\d+\.\d+'; }
restart() { lab stop $L $1; : >$D/$1.log; SKIFF_BIN=$2 lab start $L $1; }   # restart HOST BINARY
is_upgraded() { ready $1 && [[ $(field node/$1 .status.nodeInfo.kubeletVersion) = *+skiff$own.* ]]; }
container() { field pod/web '.status.containerStatuses[0].containerID'; }
own=$(release_of "$NEW")
remedy="install ${own%.*}.$((${own#*.} - 1)) on the machines with $(release_of "$REFUSED") first"

SKIFF_BIN=$REFUSED up 2; web default web n2
ip=$(field pod/web .status.podIP) before=$(container)

# The installer and Plans run this before they replace anything.
is "the check of the server" ".*cut off from n2.*$remedy.*" "$(on 1 skiff check -q server -d $D/1 --node-name n1 --write-kubeconfig $D/kc 2>&1 | grep 'cut off')"
is "the check of the agent" ".*cut off from the server.*$remedy.*" "$(on 2 skiff check -q agent -d $D/2 --node-name n2 --server $API 2>&1 | grep 'cut off')"

restart 1 "$NEW"
within 120 is_upgraded n1 || wrong "the server's directory does not open: $(tail -n 1 $D/1.log)"
restart 2 "$REFUSED"
is "the remedy in the agent's log" yes "$(works grep -aF "$remedy" $D/2.log)"
is "the refused node is unready" yes "$(within 120 '! ready n2' && echo yes)"
is "the pod of the refused agent" default/web "$(on 2 curl -s -m 10 $ip)"

restart 2 "$NEW"
within 120 is_upgraded n2 || wrong "the agent's directory does not open: $(tail -n 1 $D/2.log)"
is "an exec in the pod" yes "$(works k exec web -- true)"
is "the container" "$before" "$(container)"
tally
