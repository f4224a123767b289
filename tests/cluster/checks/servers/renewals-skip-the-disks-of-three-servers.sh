#!/usr/bin/env bash
# Three servers keep the renewals of a Lease in memory and show each at once. No rival takes the Lease when a crash has lost them.
. "$CHECKS/lib.sh"; . "$here/servers.bash"
servers 3; cp $D/kc $D/kc1

# write HOST HOLDER MINUTE:SECOND. The times have long run out by any clock.
write() { at $1 patch lease election -p '{"spec": {"holderIdentity": "'$2'", "renewTime": "2020-01-01T00:'$3'.000000Z"}}' 2>&1; }
time_at() { at $1 get lease election -o 'jsonpath={.spec.renewTime}' | cut -c15-19; }
entries() { at 1 get --raw /metrics | awk '$1 == "skiff_store_last_index" { print $2 }'; }
# Each server writes Addons and Events while it applies its manifests for the first time.
have_applied() {
  at 1 get addons.addons.skiff.io -A -o json | jq -e '.items | group_by(.spec.server)
    | length == 3 and (map(length) | min == max) and all(.[][]; .status.result == "Applied")'
}
within 60 have_applied || broken "the servers do not apply their manifests"

apply <<<'{apiVersion: coordination.k8s.io/v1, kind: Lease, metadata: {name: election}, spec: {holderIdentity: a, leaseDurationSeconds: 30}}'
for second in 10 11 12; do write 1 a 00:$second >/dev/null; done

# A server that stalls for half a second rightly sends the renewals of the next 10 s to the log, so a busy machine needs another round.
for minute in 01 02 03; do
  before=$(entries)
  for second in $(seq 20 39); do
    write $((second % 3 + 1)) a $minute:$second >/dev/null
    is "renewal $minute:$second at the next server" $minute:$second "$(time_at $(((second + 1) % 3 + 1)))"
  done
  written=$(($(entries) - before))
  [ $written -gt 2 ] || break
  sleep 10
done
is "log entries of 20 renewals" '[0-2]' $written

for i in 1 2 3; do kill -STOP "$(pid $i)"; done
for i in 1 2 3; do lab stop $L $i KILL; done
for i in 1 2 3; do lab start $L $i; done
within 60 at 2 create configmap written || broken "the servers do not come back"

is "a rival" '.*Conflict.*leaseDurationSeconds' "$(write 2 b 04:50)"
is "the holder" '.* patched' "$(write 3 a 04:51)"
is "a rival after the lease's duration" yes "$(works write 2 b 04:52)"
tally
