#!/usr/bin/env bash
# An agent of a release lost its power while its pod ran. With this build and no server, the pod starts from the offline copy, with its
# address, ConfigMap, Secret and volumes, and its Service and name work. When the recorded servers return, that container stays.
. "$CHECKS/lib.sh"
. $here/fixtures.bash
for_each_release agent.tar.xz
use_fixed_lab
lab hosts $L 4; unpack_recorded agent.tar.xz $D
read -r pod pod_ip service_ip <$D/pod.txt
address_of_name() { on 4 python3 $CHECKS/dns/dnsclient.py A web.default.svc.cluster.local; }
# The pod adds a word to each of its two volumes when it starts.
expected='setting password claim claim scratch scratch'

start_agent
within 120 "[ -n \"\$(page $pod_ip)\" ]" || wrong "the pod does not answer at $pod_ip: $(tail -n 1 $D/4.log)"
is "the page of the pod" "$expected" "$(page $pod_ip)"
is "the Service" yes "$(works "[ \"\$(page $service_ip)\" = '$expected' ]")"
is "the Service's name" yes "$(works "[ \"\$(address_of_name)\" = 'NOERROR $service_ip' ]")"

unpack_recorded members.tar.xz $D
for i in 1 2 3; do start_member $i; done
within 150 at 1 exec $pod -- true || wrong "the agent does not return to its servers: $(tail -n 1 $D/4.log)"
is "the page with the servers" "$expected" "$(page $service_ip)"
is "the pods" "pod/$pod" "$(at 1 get pods -o name)"
tally
