#!/usr/bin/env bash
# benches/ingress.sh BINARY - the ingress proxy against nginx and Traefik, with the same backend, certificate and load.
#
# Runs in its own network namespace. Needs root, containerd, kubectl, nginx, traefik, wrk, curl, busybox, openssl and python3.
# DURATION is the seconds of each load (4), ROUTES the number of Ingresses, and later also of IngressRoutes (1000).
set -euo pipefail
binary=$(realpath "${1:?usage: benches/ingress.sh BINARY}")
for program in containerd kubectl nginx traefik wrk curl busybox openssl python3; do
  command -v $program >/dev/null || { echo "$program is not installed" >&2; exit 1; }
done
[ "${2:-}" = isolated ] || exec "$(dirname "$0")/../tools/lab/isolate" --network loopback bash "$0" "$binary" isolated
cd "$(dirname "$0")/.."
duration=${DURATION:-4} routes=${ROUTES:-1000} address=192.0.2.1
dir=$(mktemp -d)
export KUBECONFIG=$dir/kubeconfig no_proxy='*' NO_PROXY='*'

row() { printf '| %-52s | %16s | %10s |\n' "$1" "$2" "${3:-}"; }
# Of the server and its children, which share the executable's pages.
pss() {
  for pid in "$server" $(pgrep -P "$server" '^skiff-'); do cat "/proc/$pid/smaps_rollup"; done |
    awk '/^Pss:/ { kib += $2 } END { printf "%.1f MiB", kib / 1024 }'
}
await() {
  for _ in $(seq 300); do "$@" >/dev/null 2>&1 && return; sleep 0.1; done
  tail "$dir/log" >&2; echo "timed out: $*" >&2; exit 1
}
start_nginx() { # NAME WORKERS CONFIGURATION
  # The isolation hides nginx's own directory in /var/lib.
  local paths=({client_body,proxy,fastcgi,uwsgi,scgi}"_temp_path $dir/$1.temp;")
  echo "daemon off; worker_processes $2; pid $dir/$1.pid; events { worker_connections 1000; }
    http { access_log off; keepalive_requests 10000000; ${paths[*]} $3 }" >"$dir/$1.conf"
  nginx -e "$dir/log" -c "$dir/$1.conf" &
}
# load PORT [HOST]: prints requests per second and the number of failures.
load() {
  wrk -t1 -c64 -d"${duration}s" -H "Host: ${2:-localhost}" "https://localhost:$1/" |
    awk '/^Requests/ { rate = $2 } /Non-2xx/ { bad += $NF } /Socket errors/ { bad += $4 + $6 + $8 + $10 } END { printf "%d %d\n", rate, bad }'
}

ip link set lo up
ip link add eth0 up type veth peer name peer0
ip link set peer0 up
ip address add $address/24 dev eth0
ip route add default dev eth0
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=localhost -addext subjectAltName=DNS:localhost \
  -keyout "$dir/key" -out "$dir/crt" 2>/dev/null
start_nginx backend 1 "server { listen 8000; return 200 'hello'; }"
start_nginx proxy "$(nproc)" "upstream backend { server $address:8000; keepalive 128; keepalive_requests 10000000; }
  server { listen 8443 ssl reuseport; ssl_protocols TLSv1.3; ssl_certificate $dir/crt; ssl_certificate_key $dir/key;
    location / { proxy_pass http://backend; proxy_http_version 1.1; proxy_set_header Connection ''; proxy_set_header Host \$host;
      proxy_set_header X-Real-IP \$remote_addr; proxy_set_header X-Forwarded-For \$remote_addr; proxy_set_header X-Forwarded-Host \$host;
      proxy_set_header X-Forwarded-Port \$server_port; proxy_set_header X-Forwarded-Proto \$scheme; } }"
: >"$dir/config.yaml"
"$binary" server --config "$dir/config.yaml" --data-dir "$dir/data" --write-kubeconfig "$KUBECONFIG" --node-ip $address >>"$dir/log" 2>&1 &
server=$!
await kubectl get --raw /apis/networking.k8s.io/v1/ingressclasses/skiff
kubectl proxy --port 8001 >/dev/null &
kubectl create secret tls web --cert "$dir/crt" --key "$dir/key" >/dev/null
kubectl create ingress web --rule 'localhost/*=web:80,tls=web' >/dev/null
kubectl create --validate=false -f - >/dev/null <<EOF
apiVersion: v1
kind: List
items:
- {apiVersion: v1, kind: Service, metadata: {name: web}, spec: {ports: [{port: 80}]}}
- {apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {name: web, labels: {kubernetes.io/service-name: web}},
   addressType: IPv4, ports: [{port: 8000}], endpoints: [{addresses: [$address]}]}
EOF
for url in https://localhost https://localhost:8443 http://127.0.0.1:8001/version; do await curl -f --cacert "$dir/crt" $url; done
# Starts the other child too.
await timeout 1 busybox nslookup -type=a web.default.svc.cluster.local 10.43.0.10
sleep 10

row what measured target
row --- --- ---
row "PSS of the idle server and its children, 1 route" "$(pss)"
python3 benches/ingress_routes.py create "$routes"
sleep 3
row "the same, $routes routes" "$(pss)"
for _ in 1 2 3; do
  load 8443 >>"$dir/nginx.rates"
  load 443 >>"$dir/skiff.rates"
done
median() { sort -n "$dir/$1.rates" | awk 'NR == 2 { print $1 }'; }
row "nginx, TLS keep-alive, median of 3" "$(median nginx)/s"
row "skiff" "$(median skiff)/s"
row "skiff / nginx" "$(awk "BEGIN { printf \"%.2f\", $(median skiff) / $(median nginx) }")" ">= 1.0"
row "failed requests of both" "$(awk '{ n += $2 } END { print n }' "$dir"/*.rates)" 0
load 443 >"$dir/changing" &
changes=$(python3 benches/ingress_routes.py change "$routes" "$duration")
wait $!
read -r rate middle slowest <<<"$changes"
row "route changes under load" "$rate/s" 100/s
row "from acknowledged to effective, median and maximum" "$middle, $slowest ms" "<= 50 ms"
row "failed requests meanwhile" "$(cut -d' ' -f2 "$dir/changing")" 0

ingress_route() { # NAME
  echo "- {apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: $1}, spec: {entryPoints: [websecure], tls: {secretName: web},
    routes: [{match: 'Host(\`$1.route.test\`) && PathPrefix(\`/\`)', services: [{name: web, port: 80}]}]}}"
}
{ printf 'apiVersion: v1\nkind: List\nitems:\n'; for number in $(seq "$routes"); do ingress_route "r$number"; done; } |
  kubectl create --validate=false -f - >/dev/null
traefik --global.checkNewVersion=false --providers.kubernetescrd --providers.kubernetesingress \
  --entryPoints.web.address=:9080 --entryPoints.websecure.address=:9443 >>"$dir/log" 2>&1 &
traefik=$! host=r$routes.route.test
for port in 443 9443; do await curl -f --cacert "$dir/crt" -H "Host: $host" https://localhost:$port; done
sleep 10

row "PSS of the idle server, $routes IngressRoutes more" "$(pss)"
row "PSS of the idle Traefik with the same objects" "$(awk '/^Pss:/ { printf "%.1f MiB", $2 / 1024 }' /proc/$traefik/smaps_rollup)"
for _ in 1 2 3; do
  load 443 >>"$dir/ingress.rates"
  load 443 "$host" >>"$dir/route.rates"
  load 9443 "$host" >>"$dir/traefik.rates"
done
row "Traefik through an IngressRoute" "$(median traefik)/s"
row "skiff through an IngressRoute" "$(median route)/s"
row "skiff's IngressRoute / skiff's Ingress" "$(awk "BEGIN { printf \"%.2f\", $(median route) / $(median ingress) }")" ">= 1.0"
row "failed requests of all" "$(awk '{ n += $2 } END { print n }' "$dir"/*.rates)" 0
