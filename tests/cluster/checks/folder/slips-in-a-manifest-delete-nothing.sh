#!/usr/bin/env bash
# A file that has lost objects by a slip is faulty, like one with a syntax error or with 0 bytes: its objects stay.
. "$CHECKS/lib.sh"
up 1 --disable-agent; M=$D/1/server/manifests
map() { printf 'apiVersion: v1\nkind: ConfigMap\nmetadata: {name: %s}\n' $1; }
for name in appended mark newline list control; do map $name >$M/$name.yaml; done
within 30 k get configmap appended mark newline list control || broken "the manifests are not applied"
map second >>$M/appended.yaml
printf '\xff\xfe' >$M/mark.yaml
echo >$M/newline.yaml
(printf 'apiVersion: v1\nkind: List\nitems:\n'; map list | sed 's/^/  /') >$M/list.yaml
rm $M/control.yaml; within 60 '! k get configmap control' || broken "a removed file deletes nothing"; sleep 3
is "an object was appended without ---" appended "$(field cm/appended .metadata.name)"
is "a failed export left only a byte order mark" mark "$(field cm/mark .metadata.name)"
is "a failed export left only a newline" newline "$(field cm/newline .metadata.name)"
is "the item of a List lacks its dash" list "$(field cm/list .metadata.name)"
tally
