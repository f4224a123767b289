#!/usr/bin/env bash
# A pull with a secret is slow, and a pod without the secret meanwhile fails to pull the same name. The image still needs the secret.
. "$CHECKS/lib.sh"; . "$here/images.bash"
R=198.18.0.254:5000; lab hosts $L 1; mkdir $D/layout; build x private | tar -x -C $D/layout
background 0 python3 $here/private_registry.py $D/layout 50
echo "mirrors: {'$R': {endpoint: ['http://$R']}}" >$D/r.yaml; up 1 --private-registry $D/r.yaml
k create secret docker-registry login --docker-server $R --docker-username a --docker-password b >/dev/null
k run owner --image $R/private:1 --overrides '{"spec":{"imagePullSecrets":[{"name":"login"}]}}' -- sleep 1d >/dev/null
within 30 'k get events | grep Pulling' || broken "no pull"
k run stranger --image $R/private:1 -- sleep 1d >/dev/null; running pod/owner
is "the failure during the other pull" yes "$(warnings | grep -q '^stranger Failed' && echo yes)"
is "a new pod without the secret" ErrImageNeverPull "$(SEES_SECS=4 sees $R/private:1 1 Never)"
tally
