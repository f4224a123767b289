#!/usr/bin/env bash
# With the default runtime of a new node, `kubectl exec`, exec probes and hooks have the oom_score_adj of their container, as with runc.
# With the shim's instead, which is -998 where skiff may lower it, the kernel kills all other pods before a command that takes all memory.
. "$CHECKS/lib.sh"
. "$here/runtime.bash"
hide_cgroup_v2
# A file without a runtime takes the host's crun, and none that is old. No version up to 1.29.1 differs in this matter.
crun=$(command -v crun) || broken "no crun"
cat >$D/bin/crun <<END
#!/bin/sh
case " \$* " in *" --version "*) $crun "\$@" | sed '1s/.*/crun version 1.26/' ;; *) exec $crun "\$@" ;; esac
END
chmod +x $D/bin/crun

up
own='cat /proc/self/oom_score_adj'
pod p "$own >/tmp/main; exec sleep 1d" '' "readinessProbe: {exec: {command: [sh, -c, 'sleep 1; $own >>/tmp/probe']}, periodSeconds: 5, timeoutSeconds: 10},
  lifecycle: {postStart: {exec: {command: [sh, -c, 'sleep 1; $own >/tmp/hook']}}}"
running pod/p
[ "$(k exec p -- cat /tmp/main)" = 1000 ] || broken "the BestEffort container does not have the score 1000"
grep -ao 'the default runtime is.*' $D/1.log
is "kubectl exec" 1000 "$(k exec p -- sh -c "sleep 1; $own")"
is "exec probe" 1000 "$(k exec p -- head -n 1 /tmp/probe)"
is "postStart hook" 1000 "$(k exec p -- cat /tmp/hook)"
tally
