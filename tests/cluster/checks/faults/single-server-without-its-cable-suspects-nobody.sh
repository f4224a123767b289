#!/usr/bin/env bash
# The cable of the only server is out for some seconds. Its agents are not taken for silent, but one that really dies is.
. "$CHECKS/lib.sh"; . "$CHECKS/failover/site.bash"; . "$CHECKS/faults/disks.bash"
machines 'server agent agent'
workload Deployment web 0 "$(spread web)" 3; sleep 3
cable 1 down; sleep 6; cable 1 up; sleep 5
is "suspicions" 0 "$(grep -c 'the machine does not answer' $D/1.log)"
pull_plug 3
is "the dead machine" yes "$(within 15 "grep 'does not answer at 198.18.0.3' $D/1.log" && echo yes)"
tally
