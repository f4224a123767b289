#!/usr/bin/env bash
# While nft refuses skiff's rules, `skiff status` says that Services and NetworkPolicies are out of date. Both catch up afterwards.
. "$CHECKS/lib.sh"
printf '#!/bin/sh\n[ ! -e %s ] || { echo "Error: refused by the test" >&2; exit 1; }\nexec %s "$@"\n' "$D/refuse" "$(command -v nft)" >"$D/nft"
install "$D/nft" "$D/bin/nft"
up; web default first; pod client; running pod/client
status() { on 1 skiff status --data-dir "$D/1" 2>&1; }
fetch() { k exec client -- timeout 2 wget -qO- "$(field "svc/$1" .spec.clusterIP)"; }
within 30 fetch first || broken "the Service does not answer"

touch "$D/refuse"
k expose pod first --name second >/dev/null
apply <<<'{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: closed}, spec: {podSelector: {matchLabels: {run: first}}}}'
is "Services are reported" yes "$(works "status | grep 'Services .* out of date.*refused by the test'")"
is "policies are reported" yes "$(works "status | grep 'NetworkPolicies are not enforced'")"
is "status fails" 1 "$(status >/dev/null; echo $?)"

rm "$D/refuse"
is "the report ends" yes "$(works status)"
is "the policy holds" yes "$(works '! fetch first')"
k delete networkpolicy closed >/dev/null
is "the new Service answers" yes "$(works fetch second)"

# A directory in the place of an address's file fails to be read, as on a bad disk.
unreadable=$D/1/agent/network/10.42.0.200
mkdir "$unreadable" || broken
apply <<<'{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: all}, spec: {podSelector: {}}}'
is "unreadable addresses are reported" yes "$(works "status | grep 'not enforced.*check the disk'")"
rmdir "$unreadable"
is "that report ends" yes "$(works status)"
tally
