#!/usr/bin/env bash
# The disk of a server's store hangs. That server says so, sends its clients away, and its node starts and ends pods through the other servers.
# A pause of three seconds before that changes nothing.
. "$CHECKS/lib.sh"; . "$CHECKS/failover/site.bash"; . "$CHECKS/faults/disks.bash"
. "$CHECKS/health/receiver.bash"
for host in 1 2 3; do own_disk $D/$host/server 300M; done
machines 'server server server' --alert-url $RECEIVER/hook
hung=$(leader); admin_host=$((hung % 3 + 1))
at_hung() { on $hung "${KUBECTL:-kubectl}" --cache-dir $D/cache --kubeconfig $D/kc$hung --request-timeout 10s "$@"; }
pod old '' "nodeName: n$hung"; running pod/old

hang_disk $D/$hung/server; (trap - EXIT; sleep 3; thaw) & k create configmap slow >/dev/null; wait $!
is "the leader after a slow write" $hung "$(leader)"

hang_disk $D/$hung/server
is "a write" yes "$(works 'k --request-timeout 3s create configmap probe-$RANDOM')"
is "its readiness" yes "$(works '! at_hung get --raw /readyz')"
is "a write of its administrator" 'configmap/own created' "$(at_hung create configmap own 2>&1)"
pod new '' "nodeName: n$hung"
is "a new pod on its node" yes "$(works k wait --for condition=Ready --timeout 2s pod/new)"
is "the deletion of a pod there" yes "$(k delete pod old --timeout 60s >/dev/null && echo yes)"
is "the status elsewhere" yes "$(works "problems | grep 'disk does not answer (loop'")"
is "the alert" yes "$(works 'alerts | grep StoreReadOnly')"

thaw
is "its readiness afterwards" yes "$(works at_hung get --raw /readyz)"
pod later '' "nodeName: n$hung"
is "a pod afterwards" yes "$(works k wait --for condition=Ready --timeout 2s pod/later)"
tally
