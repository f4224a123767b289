#!/usr/bin/env bash
# The host's nft reads skiff's rules, and Services follow changes after the embedded nft, like a pod's, has made a set.
# It takes a release and a host with nft up to 1.1.1, such as Debian 12, to tell them apart.
. "$CHECKS/lib.sh"
up; web default first; pod client; running pod/client
answers() { within 30 k exec client -- timeout 2 wget -qO- "$(field "svc/$1" .spec.clusterIP)" >/dev/null && echo yes; }

is "the first Service" yes "$(answers first)"
is "the host's nft lists the rules" yes "$(on 1 nft list ruleset >/dev/null && echo yes)"

other=$(find "$D/1/agent/runtime" -path '*/bin/nft' 2>/dev/null || true)
on 1 "${other:-nft}" 'add table ip other; add set ip other pairs { type ipv4_addr . inet_service; }' || broken "nft makes no set"
web default second
is "a Service after the other's set" yes "$(answers second)"
tally
