#!/usr/bin/env bash
# `skiff status` reports a Plan that has failed, with the node and the cause. That Plan upgrades nothing more, and its node stays cordoned.
. "$CHECKS/lib.sh"; . "$here/plans.bash"
up 1
plan 'cordon: true'
within 20 '[[ $(progress) = Failed* ]]' || broken "the Plan does not fail: $(progress)"
status() { on 1 skiff status --data-dir $D/1 2>&1; }
within 50 'sleep 2; status | grep "n1: not ready within 120 s"'; verdict $? "$(status | tail -n 2 | xargs)"
