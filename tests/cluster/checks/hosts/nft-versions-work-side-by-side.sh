#!/usr/bin/env bash
# The host's nft reads skiff's rules, and Services follow changes after the embedded nft, like a pod's, has made a set.
# It takes a release and a host with an old nft, such as Debian 12, to tell them apart.
. "$CHECKS/lib.sh"
up; web default first; pod client; running pod/client
answers() { works k exec client -- timeout 2 wget -qO- "$(field "svc/$1" .spec.clusterIP)"; }

is "the first Service" yes "$(answers first)"
is "the host's nft lists the rules" yes "$(works on 1 nft list ruleset)"

other=$(find "$D/1/agent/runtime" -path '*/bin/nft' 2>/dev/null || true)
on 1 "${other:-nft}" 'add table ip other; add set ip other addresses { type ipv4_addr; }' || broken "nft makes no set"
web default second
is "a Service after the other's set" yes "$(answers second)"
if ! on 1 nft list ruleset >/dev/null 2>&1; then
  is "the crash is reported" yes "$(works "field node/n1 .status.conditions | grep 'is too old, lacks JSON'")"
fi
tally
