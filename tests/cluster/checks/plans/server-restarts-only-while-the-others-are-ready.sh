#!/usr/bin/env bash
# A Plan restarts a server only while all other servers are Ready, also if one of them fails during the download.
# Otherwise the restart costs a cluster of three its quorum.
. "$CHECKS/lib.sh"; . "$here/plans.bash"
up 1; lab hosts $L 3
for i in 2 3; do
  lab start $L $i server --server $API --token $TOKEN --write-kubeconfig $D/kc$i
  within 30 ready n$i || broken "n$i does not join"
done
within 20 '[ "$(on 1 skiff member list --kubeconfig $D/kc | grep -cE "voter|leader")" = 3 ]' || broken "not all servers vote"

touch $D/slow; plan
within 10 called n1 download || broken "n1 downloads nothing: $(progress)"
lab stop $L 3 KILL
# The node controller would write this after most of a minute.
within 20 k patch node n3 --subresource status -p '{"status":{"conditions":[{"type":"Ready","status":"Unknown"}]}}' || broken "n3 stays Ready"
rm $D/slow
within 6 called n1 install && wrong "n1 runs its installer while n3 is not Ready"
right "$(progress)"
