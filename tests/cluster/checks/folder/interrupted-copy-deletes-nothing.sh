#!/usr/bin/env bash
# A copy that ends within a line deletes no objects, and changes none if it ends with a block. Whole files apply, however they end.
. "$CHECKS/lib.sh"
up 1 --disable-agent; M=$D/1/server/manifests
map() { printf -- '---\napiVersion: v1\nkind: ConfigMap\nmetadata: {name: %s}\ndata:\n  v: %s' $1 $2; }
long=$(printf 'x%.0s' {1..5000})
for name in block line edited; do { map $name $long; echo; map $name-last old; echo; } >$D/$name.yaml; cp $D/$name.yaml $M/; done
map page $long | head -c 4096 >$M/page.yaml
within 30 k get configmap block-last line-last edited-last page || broken "the manifests are not applied"

head -c 4096 $D/block.yaml >$M/block.yaml
head -c 5030 $D/line.yaml >$M/line.yaml
map edited new >$M/edited.yaml
is "an edit without a final line break" yes "$(works '[ $(field cm/edited .data.v) = new ]')"
within 60 'k get events -A | grep "edited-last is not deleted until"' || wrong "no Event tells of the postponed deletion"
echo >>$M/edited.yaml
is "its deletion with the line break" yes "$(within 60 '! k get configmap edited-last' && echo yes)"

is "the length of a value that was cut at a block" 5000 "$(field cm/block .data.v | tr -d '\n' | wc -c)"
is "the objects behind the cuts" 2 "$(k get configmap block-last line-last -o name | wc -l)"
tally
