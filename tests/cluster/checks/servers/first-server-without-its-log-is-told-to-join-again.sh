#!/usr/bin/env bash
# The first of three servers has lost the files of its store, while the other two serve the cluster. It is not told to restore a snapshot,
# which would make a second cluster with the same CAs and address.
. "$CHECKS/lib.sh"; . "$here/servers.bash"
servers 3
lab stop $L 1; find $D/1/server/db -mindepth 2 -type f -delete
within 20 at 2 create configmap later || broken "the other servers have no quorum"
lab start $L 1; sleep 1; within 10 '! alive'
said=$(tail -n 1 $D/1.log)
[[ $said != *"snapshot restore"* ]]; verdict $? "$said"
