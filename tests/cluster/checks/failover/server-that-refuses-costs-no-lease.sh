#!/usr/bin/env bash
# While one server answers an agent's renewals with an error at once, the agent keeps its pod through the other server.
. "$CHECKS/lib.sh"
. "$CHECKS/failover/site.bash"
machines 'server server witness agent' --failover
workload StatefulSet db 4; first=$(processes db)
within 60 has_lease 4 'Held default/db-0' || wrong "the lease is $(lease 4)"

# Nothing listens at this webhook, so a server that has it answers 500.
echo "{apiVersion: v1, kind: Config, current-context: c, contexts: [{name: c, context: {cluster: c}}],
  clusters: [{name: c, cluster: {server: 'https://127.0.0.1:9'}}]}" >$D/hook.yaml
cat >$D/authorization.yaml <<END
apiVersion: apiserver.config.k8s.io/v1
kind: AuthorizationConfiguration
authorizers:
- {type: Webhook, name: absent, webhook: {timeout: 1s, failurePolicy: Deny, subjectAccessReviewVersion: v1, matchConditionSubjectAccessReviewVersion: v1,
    connectionInfo: {type: KubeConfigFile, kubeConfigFile: $D/hook.yaml},
    matchConditions: [{expression: "request.user == 'system:node:n4' && has(request.resourceAttributes) && request.resourceAttributes.resource == 'nodes'"}]}}
- {type: Node, name: node}
- {type: RBAC, name: rbac}
END
restart() { lab stop $L $1; lab start $L $1; within 60 "admin_host=$1 k get --raw /readyz" || broken "n$1 does not get ready"; }

# The agent prefers one of the two.
for host in 1 2; do
  cp $D/$host.args $D/usual.args; printf '%s\n' --authorization-config $D/authorization.yaml >>$D/$host.args; restart $host
  is "the answer of n$host" '.*InternalError.*' "$(admin_host=$host k --as system:node:n4 --as-group system:nodes get node n4 2>&1)"
  sleep 30; is "the pod while n$host refuses" "$first" "$(processes db)"
  cp $D/usual.args $D/$host.args; restart $host; sleep 10
done
tally
