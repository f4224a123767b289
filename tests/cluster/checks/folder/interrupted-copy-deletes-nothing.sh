#!/usr/bin/env bash
# A copy that ends within a line or an object deletes no objects, and changes none. The end mark of YAML confirms an edit that looks like one.
# An ordinary edit deletes the last object of a file, also if it overwrites the file.
. "$CHECKS/lib.sh"
up 1 --disable-agent; M=$D/1/server/manifests
map() { printf -- '---\napiVersion: v1\nkind: ConfigMap\nmetadata: {name: %s}\ndata:\n  v: %s' $1 $2; }
long=$(printf 'x%.0s' {1..5000})
for name in block within line between edited overwritten; do { map $name $long; echo; map $name-last old; echo; } >$D/$name.yaml; cp $D/$name.yaml $M/; done
map first $long | head -c 4096 >$M/first.yaml
{ map page $long | head -c 4095; echo; } >$M/page.yaml
within 30 k get configmap {block,within,line,between,edited,overwritten}-last page || broken "the manifests are not applied"
within 30 '[ -n "$(field addon/first .status.result -n kube-system)" ]'
is "a first copy that was cut" Failed "$(field addon/first .status.result -n kube-system)$(field cm/first .metadata.name)"
# Its missing part may declare anything, so it postpones all deletions.
rm $M/first.yaml

head -c 4096 $D/block.yaml >$M/block.yaml
head -c 5030 $D/within.yaml >$M/within.yaml
head -n 5 $D/line.yaml >$M/line.yaml
for name in between edited; do map $name $long >$M/$name.yaml; done
head -n 6 $D/overwritten.yaml >$M/overwritten.yaml
is "the last object of a file that was overwritten" yes "$(works '! k get configmap overwritten-last')"
is "the status" yes "$(works "on 1 skiff status --data-dir $D/1 | grep 'edited.yaml may be cut off'")"
printf '\n...\n' >>$M/edited.yaml
is "the last object of a file with the end mark" yes "$(works '! k get configmap edited-last')"

for name in block within line; do is "the length of the value in $name.yaml" 5000 "$(field cm/$name .data.v | tr -d '\n' | wc -c)"; done
is "the objects behind the cuts" 4 "$(k get configmap {block,within,line,between}-last -o name | wc -l)"
tally
