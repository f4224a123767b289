#!/usr/bin/env bash
# `skiff status` names each webhook that is down, each file that cannot be reloaded or written, and each setting that has no effect.
# It quotes no secret. After the cure, only the causes that need a restart remain.
. "$CHECKS/lib.sh"
. "$CHECKS/health/causes.bash"
HOOKS=https://127.0.0.1:8443
openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=hooks -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE \
  -keyout $D/hooks.key -out $D/hooks.crt 2>/dev/null || broken
# One program is the OIDC issuer and all webhooks.
start_hooks() {
  background 1 python3 -c "
import base64, http.server, json, os, ssl
modulus = base64.urlsafe_b64encode(bytes.fromhex('$(openssl x509 -in $D/hooks.crt -noout -modulus | cut -d = -f 2)')).decode().rstrip('=')
class Handler(http.server.BaseHTTPRequestHandler):
    def answer(self, value):
        body = json.dumps(value).encode()
        self.send_response(200); self.send_header('Content-Type', 'application/json'); self.send_header('Content-Length', len(body))
        self.end_headers(); self.wfile.write(body)
    def do_GET(self):
        self.answer({'issuer': '$HOOKS', 'jwks_uri': '$HOOKS/keys', 'keys': [{'kty': 'RSA', 'kid': 'a', 'n': modulus, 'e': 'AQAB'}]})
    def do_POST(self):
        self.answer(json.loads(self.rfile.read(int(self.headers['Content-Length']))) | {'status': {'allowed': True}})
server = http.server.ThreadingHTTPServer(('127.0.0.1', 8443), Handler)
tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER); tls.load_cert_chain('$D/hooks.crt', '$D/hooks.key')
server.socket = tls.wrap_socket(server.socket, server_side=True)
print(os.getpid(), file=open('$D/hooks.pid', 'w'), flush=True); server.serve_forever()"
  within 30 on 1 curl -sfk $HOOKS || broken "the webhooks do not listen"
}
echo "{apiVersion: v1, kind: Config, current-context: a, contexts: [{name: a, context: {cluster: a, user: a}}], users: [{name: a, user: {token: s3cret}}],
  clusters: [{name: a, cluster: {server: '$HOOKS/s3cret', certificate-authority: $D/hooks.crt}}]}" >$D/hooks.yaml
echo "{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: Metadata, verbs: [create], resources: [{resources: [pods]}]}]}" >$D/audit.yaml
echo "{apiVersion: apiserver.config.k8s.io/v1, kind: AdmissionConfiguration, plugins: [{name: ImagePolicyWebhook,
  configuration: {imagePolicy: {kubeConfigFile: $D/hooks.yaml, retryBackoff: 1, defaultAllow: true}}}]}" >$D/admission.yaml
write_files() {
  echo "{apiVersion: apiserver.config.k8s.io/v1, kind: AuthorizationConfiguration, authorizers: [{type: Node, name: node}, {type: RBAC, name: rbac},
    {type: Webhook, name: hook, webhook: {timeout: 3s, failurePolicy: NoOpinion, subjectAccessReviewVersion: v1,
      matchConditionSubjectAccessReviewVersion: v1, connectionInfo: {type: KubeConfigFile, kubeConfigFile: $D/hooks.yaml}}}]}" >$D/authorization.yaml
  echo "{apiVersion: apiserver.config.k8s.io/v1, kind: EncryptionConfiguration,
    resources: [{resources: [secrets], providers: [{aescbc: {keys: [{name: a, secret: $(printf %032d 0 | base64)}]}}, {identity: {}}]}]}" >$D/encryption.yaml
}
flags=(--disable-agent --authorization-config "$D/authorization.yaml" --encryption-provider-config "$D/encryption.yaml"
  --authentication-token-webhook-config-file "$D/hooks.yaml" --oidc-issuer-url "$HOOKS" --oidc-client-id skiff --oidc-ca-file "$D/hooks.crt"
  --enable-admission-plugins ImagePolicyWebhook --admission-control-config-file "$D/admission.yaml"
  --audit-policy-file "$D/audit.yaml" --audit-webhook-config-file "$D/hooks.yaml" --audit-webhook-batch-max-wait 1s --audit-webhook-initial-backoff 100ms)
# A request for each webhook. They differ each time, because answers are cached.
ask_hooks() {
  api /api -H "$(bearer s3cret-$RANDOM)"; k --as user-$RANDOM get nodes; k run asked --image image-$RANDOM --dry-run=server
}
lab hosts $L 1; write_files; start_hooks; up 1 "${flags[@]}"
(trap - EXIT; while true; do ask_hooks; sleep 4; done) >/dev/null 2>&1 & disown
shows 1 10 "a healthy server"

kill "$(cat $D/hooks.pid)"; lab stop $L 1
TZ=Europe/Berlim lab start $L 1 server --write-kubeconfig $D/kc --token $TOKEN "${flags[@]}" --snapshot-schedule-cron '0 0 30 2 *'
within 60 k get --raw /readyz || broken "no server: $(tail -n 1 $D/1.log)"
apply <<<"{apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingWebhookConfiguration, metadata: {name: down},
  webhooks: [{name: down.example.com, clientConfig: {url: '$HOOKS'}, sideEffects: None, admissionReviewVersions: [v1],
    rules: [{apiGroups: ['*'], apiVersions: ['*'], operations: [CREATE, UPDATE], resources: [addons, endpointslices]}]}]}"
within 30 'k label endpointslice kubernetes a=b --dry-run=server 2>&1 | grep down.example' || broken "the webhook is not called"
k delete endpointslice kubernetes >/dev/null
echo '{apiVersion: v1, kind: ConfigMap, metadata: {name: new}}' >$D/1/server/manifests/new.yaml
echo 'kind: [s3cret' | tee $D/authorization.yaml >$D/encryption.yaml
read_only $D/1/server/token; on 1 skiff token rotate --new-token s3cret-s3cret-s3cret >/dev/null 2>&1

until_restart=(SnapshotsNotScheduled TimeZoneUnknown)
shows 1 90 "the faults" "${until_restart[@]}" {Authentication,Authorization,ImagePolicy}WebhookFails OidcIssuerUnreachable AuditEventsLost \
  {Configuration,Encryption}NotReloaded ApiEndpointsOutdated ManifestsNotSynced TokenNotRotated
is "the secrets" '' "$(grep s3cret $D/status.json)"

k delete validatingwebhookconfiguration down >/dev/null; start_hooks; write_files; umount $D/1/server/token
shows 1 60 "the status after the cure" "${until_restart[@]}"
tally
