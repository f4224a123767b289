#!/usr/bin/env bash
# A machine boots after its lease was revoked, and takes the lease back. When skiff is stopped later, it gives that lease up like any other.
. "$CHECKS/lib.sh"
. "$CHECKS/failover/site.bash"
machines 'server server witness agent' --failover
workload StatefulSet db 4
within 60 has_lease 4 'Held default/db-0' || wrong "the lease is $(lease 4)"
uid=$(field pod/db-0 .metadata.uid)

pull_plug 4
within 60 has_lease 4 'Revoked default/db-0' || wrong "the lease is $(lease 4)"
boot 4
within 60 "has_lease 4 'Held default/db-0' && processes db" || wrong "the lease is $(lease 4)"
[ "$(field pod/db-0 .metadata.uid)" = "$uid" ] || broken "the boot took so long that the pod has failed over"
first=$(processes db)

lab stop $L 4
is "the lease" Idle "$(lease 4)"
sleep 20; is "the pod" "$first" "$(processes db)"
tally
