# skiff on host 1 and a real Traefik on host 2 read the same objects, and get the same requests from host 0.
command -v traefik >/dev/null || skipped "traefik is not installed"
SKIFF=198.18.0.1 TRAEFIK=198.18.0.2
ROUTER=traefik.ingress.kubernetes.io/router

# Every namespace gets the Service "web", which answers 200, and the Middlewares "password" and "lan". The client is not in that LAN.
set_up() {   # set_up NAMESPACE...
  up; lab hosts $L 2
  background 0 python3 $CHECKS/homelab/compare.py serve
  sed "s/127.0.0.1/$SKIFF/" $D/kc >$D/traefik.kubeconfig
  within 30 k get ingressroutes.traefik.io,ingressroutes.traefik.containo.us,helmchartconfigs || broken "no definitions"
  local namespace
  for namespace in "$@"; do
    [ $namespace = default ] || k create namespace $namespace >/dev/null
    outside $namespace web 8001
    apply -n $namespace < <(
      secret users users "ann:$(hash_of secret)"
      resource Middleware password 'basicAuth: {secret: users}'
      resource Middleware lan 'ipAllowList: {sourceRange: [192.0.2.0/24]}'
    )
  done
}

# These print objects. A name may have a namespace before a slash.
metadata() { if [[ $1 = */* ]]; then echo "namespace: ${1%/*}, name: ${1#*/}"; else echo "name: $1"; fi; }
hash_of() { echo "{SHA}$(printf %s $1 | openssl sha1 -binary | base64)"; }
secret() { printf -- '---\n{apiVersion: v1, kind: Secret, metadata: {name: %s}, data: {%s: %s}}\n' $1 $2 "$(base64 -w0 <<<"$3")"; }   # secret NAME KEY TEXT
resource() { printf -- '---\n{apiVersion: %s/v1alpha1, kind: %s, metadata: {%s}, spec: {%s}}\n' ${GROUP:-traefik.io} $1 "$(metadata $2)" "$3"; }   # resource KIND NAME SPEC
# route NAME RULE [FIELDS OF THE ROUTE] [FIELDS OF THE SPEC]
route() { resource IngressRoute $1 "routes: [{kind: Rule, match: '${2//\"/\`}', services: [{${SERVICE:-name: web, port: 8001}}], ${3:-}}], ${4:-}"; }
# site NAME HOST PATH-TYPE PATH [ANNOTATION OF THE ROUTER=VALUE]...: an Ingress
site() {
  local annotation annotations="kubernetes.io/ingress.class: ${CLASS:-traefik}"
  for annotation in "${@:5}"; do annotations+=", $ROUTER.${annotation%%=*}: '${annotation#*=}'"; done
  echo "---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {$(metadata $1), labels: {${LABEL:-}}, annotations: {$annotations}}, spec: {rules: [{host: '$2',
  http: {paths: [{pathType: $3, path: '$4', backend: {service: {name: ${BACKEND:-web}, port: {number: 8001}}}}]}}]}}"
}

# start_traefik [VARIABLE=VALUE]... FLAG...: replaces the running Traefik.
start_traefik() {
  local old variables=()
  if old=$(cat $D/traefik.pid 2>/dev/null); then kill -9 $old; within 30 "[ ! -e /proc/$old/exe ]" || broken "Traefik does not end"; fi
  while [[ $1 != --* ]]; do variables+=("$1"); shift; done
  rm -f $D/traefik.pid
  # shellcheck disable=SC2016 # the inner shell expands them
  background 2 env KUBECONFIG=$D/traefik.kubeconfig "${variables[@]}" sh -c 'echo $$ >"$0"; exec traefik "$@"' $D/traefik.pid \
    --global.checkNewVersion=false --providers.providersThrottleDuration=100ms "$@"
  within 30 test -s $D/traefik.pid || broken "Traefik does not start"
}
# The chart's default values become these flags, but for the numbers of the ports.
WEB=--entryPoints.web.address=:80 WEBSECURE='--entryPoints.websecure.address=:443 --entryPoints.websecure.http.tls'
# shellcheck disable=SC2034 # The checks use it.
USUAL="$WEB $WEBSECURE --providers.kubernetescrd --providers.kubernetesingress"

status() { on 0 curl -gsk --path-as-is -m 10 -o /dev/null -w '%{http_code}' --connect-to "::$1:" "${@:2}"; }   # status PROXY URL [curl arguments]
answers() { [[ $(status "${@:2}") =~ ^($1)$ ]]; }   # answers PATTERN PROXY URL [curl arguments]
# judge CASE STATUS URL [curl arguments]: Traefik answers with STATUS, and skiff lets the request reach the backend only if Traefik does.
judge() {
  within 30 answers $2 $TRAEFIK "${@:3}" || broken "$1: Traefik answers $(status $TRAEFIK "${@:3}"), not $2"
  local expected='000|30[1278]|40[0134]|421|50[023]'
  [ $2 != 200 ] || expected=200
  within ${SETTLE_SECS:-0} answers "$expected" $SKIFF "${@:3}"
  is "$1" "$expected" "$(status $SKIFF "${@:3}")"
}
