#!/usr/bin/env bash
# A receiver that fails is a problem in `skiff status`, and gets its message later, even after a crash of skiff and the end of the problem.
# The URL's secret appears nowhere, and the message has no line of a pod's log. The test command speaks each format.
. "$CHECKS/lib.sh"
. "$CHECKS/failover/site.bash"
. "$CHECKS/health/receiver.bash"
is "a mistyped URL" "skiff: invalid value for '--alert-url': expected [^!]*" "$(on 1 skiff server --data-dir $D/refused --alert-url 'host/s3cret!' 2>&1)"
machines server --alert-url $RECEIVER/s3cret
try() { on 1 skiff alert test --kubeconfig $D/kc1 2>&1; }
is "the test" '.*has delivered a test message Test::open' "$(try) $(alerts)"
tenant a; is "a tenant's test" 403 "$(api /v1-skiff/alerts/test -X POST -H "$(bearer "$(token a edit)")")"

: >$D/received; touch $D/failing
is "the test of a failing receiver" '.*198.18.0.254:8000: it answers 500.*' "$(try)"
is "the status after it" '.*error AlertsNotDelivered.*500.*' "$(problems)"
rm $D/failing
is "the test message that has waited" yes "$(works 'alerts | grep Test && ! problems | grep Alerts')"

: >$D/received; touch $D/failing
pod crash 'echo hunter2 | tee /dev/termination-log; exit 1'
within 150 'problems | grep "error AlertsNotDelivered.*500"' || wrong "the status says: $(problems)"
within 90 'k -n kube-system get configmap skiff-alerts -o yaml | grep crash' || wrong "no message waits"
is "the secret" '' "$({ problems; cat $D/1.log $D/1/process.json; k get configmaps -A -o yaml; } | grep s3cret)"

k delete pod crash >/dev/null; lab stop $L 1 KILL; rm $D/failing; lab start $L 1
within 120 'alerts | grep ended'
is "the messages" "WorkloadProblem:pod/default/crash:open WorkloadProblem:pod/default/crash:ended" "$(alerts)"
is "the log in a message" '' "$(grep hunter2 $D/received)"
is "the status" '' "$(problems | grep Alerts)"

for format in ntfy Slack; do
  lab stop $L 1; lab start $L 1 server --write-kubeconfig $D/kc1 --alert-url $RECEIVER/$format --alert-format $format; within 60 try
done
is "ntfy" '/ntfy Warning at n1: this is a test.*' "$(grep '^/ntfy.*test' $D/received)"
is "Slack" 'Warning at n1: this is a test.*' "$(sed -n '/test/s|^/Slack ||p' $D/received | jq -r .text)"
tally
