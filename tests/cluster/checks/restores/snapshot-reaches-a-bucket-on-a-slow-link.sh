#!/usr/bin/env bash
# An upload that makes progress may take longer than --s3-timeout. The next upload removes the parts of one that a crash has cut off.
# With RATE=450kbit, a part takes more than two minutes.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
. "$here/bucket.bash"
bucket; site 1 --disable-agent --snapshot-compress=false --s3-timeout $((10 * SLOWDOWN))
# An encrypted snapshot is always compressed, and has to be larger than one part.
for i in $(seq 13); do head -c 700K /dev/urandom >$D/value; must k create configmap large-$i --from-file $D/value; done
save() { on 1 skiff snapshot save --kubeconfig $D/kc; }
unfinished() { s3 list_multipart_uploads | jq '.Uploads | length'; }
on 1 tc qdisc add dev eth0 root tbf rate ${RATE:-$((3000 / SLOWDOWN))kbit} burst 16k latency 400ms || broken "cannot slow the link"

save >/dev/null 2>&1 &
await "the start of the upload" "grep 'POST.*uploads' $D/s3.log"; sleep 2; lab stop $L 1 KILL; wait
is "unfinished uploads after the crash" 1 "$(unfinished)"

lab start $L 1; await "the server" 'k get --raw /readyz'
is "the next snapshot" succeeds "$(outcome save)"
is "snapshots in the bucket" 1 "$(s3 list_objects_v2 | jq '[.Contents[]? | select(.Size > 8388608)] | length')"
is "unfinished uploads" 0 "$(unfinished)"
tally
