#!/usr/bin/env bash
# A resize that does not fit beside a younger pod stays deferred after a restart of skiff.
. "$CHECKS/lib.sh"
up 1
mib=$(($(field node/n1 .status.allocatable.memory | tr -d Ki) / 1024))
pod older '' '' 'resources: {requests: {memory: 10Mi}}'; running pod/older; sleep 1
pod younger '' '' "resources: {requests: {memory: $((mib * 6 / 10))Mi}}"; running pod/younger
k patch pod older --subresource resize -p "{\"spec\": {\"containers\": [{\"name\": \"c\", \"resources\": {\"requests\": {\"memory\": \"$((mib * 6 / 10))Mi\"}}}]}}" >/dev/null
state() { field pod/older '.status.conditions[?(@.type=="PodResizePending")].reason} {.status.containerStatuses[0].allocatedResources.memory'; }
within 30 'state | grep Deferred' || broken "the resize is $(state)"

lab stop $L 1; lab start $L 1; within 60 k exec older -- true || broken "no restart"; sleep 5
is "the resize after the restart" 'Deferred 10Mi' "$(state)"
k delete pod younger >/dev/null
is "the resize when there is room" yes "$(works "state | grep -v 10Mi")"
tally
