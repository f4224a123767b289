#!/usr/bin/env bash
# A PodDisruptionBudget that refuses an eviction holds back only that pod. A Plan goes on to evict the other pods,
# and a node without such a pod gets its installation.
. "$CHECKS/lib.sh"; . "$here/plans.bash"
# The server has no node, so that the agents need not wait for its upgrade.
up 1 --disable-agent; lab hosts $L 3
for i in 2 3; do lab start $L $i agent --server $API --token $TOKEN; done
within 40 'ready n2 && ready n3' || broken "the agents do not join"
on_node() { echo "nodeSelector: {kubernetes.io/hostname: $1}"; }
deployment database "$(on_node n2)"; deployment neighbour "$(on_node n2)"; deployment web "$(on_node n3)"
k create pdb database --selector app=database --min-available 1 >/dev/null || broken
# Replacements may return to a node once the Plan has failed there, so only the first pods count.
k label pods --all first=yes >/dev/null || broken
pods_on() { field pods '.items[*].metadata.labels.app' -l first --field-selector spec.nodeName=$1; }

plan 'concurrency: 2, drain: {}'
within 20 '[[ $(progress) = *"Cannot evict"* ]]' || broken "the budget refuses nothing: $(progress)"
within 15 called n3 install; progress
# An evicted pod is listed until its node has removed it.
within 15 '[ "$(pods_on n2)$(pods_on n3)" = database ]'
is "the pods on n2" database "$(pods_on n2)"
is "the pods on n3" '' "$(pods_on n3)"
is "the installation on n3" yes "$(called n3 install && echo yes)"
tally
