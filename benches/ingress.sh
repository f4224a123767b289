#!/usr/bin/env bash
# benches/ingress.sh BINARY - the ingress proxy against nginx and Traefik, with the same backend, certificate and load.
#
# Runs in its own network namespace. Needs root, containerd, kubectl, nginx, traefik, wrk, curl, busybox, openssl and python3.
# Each figure is the median of RUNS alternating runs (5) of DURATION seconds (2). ROUTES is the number of Ingresses, and
# later also of IngressRoutes (1000). A binary without Traefik's resources gets no rows for them.
set -euo pipefail
binary=$(realpath "${1:?usage: benches/ingress.sh BINARY}")
for program in containerd kubectl nginx traefik wrk curl busybox openssl python3; do
  command -v $program >/dev/null || { echo "$program is not installed" >&2; exit 1; }
done
[ "${2:-}" = isolated ] || exec "$(dirname "$0")/../tools/lab/isolate" --network loopback bash "$0" "$binary" isolated
cd "$(dirname "$0")/.."
. tools/lab/local-server.sh
runs=${RUNS:-5} duration=${DURATION:-2} routes=${ROUTES:-1000} address=192.0.2.1
dir=$(mktemp -d)
export KUBECONFIG=$dir/kubeconfig no_proxy='*' NO_PROXY='*'

row() { printf '| %-52s | %16s | %10s |\n' "$1" "$2" "${3:-}"; }
# Of the server and its children, which share the executable's pages.
pss() {
  for pid in "$server" $(pgrep -P "$server" '^skiff-'); do cat "/proc/$pid/smaps_rollup"; done |
    awk '/^Pss:/ { kib += $2 } END { printf "%.1f MiB", kib / 1024 }'
}
start_nginx() { # NAME WORKERS CONFIGURATION
  # The isolation hides nginx's own directory in /var/lib.
  local paths=({client_body,proxy,fastcgi,uwsgi,scgi}"_temp_path $dir/$1.temp;")
  echo "daemon off; worker_processes $2; pid $dir/$1.pid; events { worker_connections 1000; }
    http { access_log off; keepalive_requests 10000000; ${paths[*]} $3 }" >"$dir/$1.conf"
  nginx -e "$dir/log" -c "$dir/$1.conf" &
}
# load NAME PORT [PATH [HOST]]: appends the requests per second and the number of failures to the file NAME.rates.
load() {
  local connections=64
  [ "${3:-}" != 20MB ] || connections=16
  # The rate follows from the bytes, because a short run ends with many large answers incomplete.
  # OpenSSL's own defaults apply, since a machine may prefer curves whose handshakes take much of such a run.
  OPENSSL_CONF=/dev/null wrk -t1 -c$connections -d"${duration}s" --timeout 10s -s "$dir/report.lua" -H "Host: ${4:-localhost}" "https://localhost:$2/${3:-}" |
    awk -v size="$([ "${3:-}" = 20MB ] && echo 20000000 || echo 0)" \
      '/^result/ { printf "%.1f %d\n", (size ? $3 / size : $2) / $4, $5 }' >>"$dir/$1.rates"
}
# median FILE [COLUMN]
median() { cut -d' ' -f"${2:-1}" "$dir/$1" | sort -n | awk '{ values[NR] = $1 } END { print values[int((NR + 1) / 2)] }'; }
rate() { printf '%.0f/s' "$(median "$1.rates")"; }
ratio() { awk "BEGIN { printf \"%.2f\", $(median "$1.rates") / $(median "$2.rates") }"; }
failures() { awk '{ n += $2 } END { print n }' "$@"; }

ip link set lo up
ip link add eth0 up type veth peer name peer0
ip link set peer0 up
ip address add $address/24 dev eth0
ip route add default dev eth0
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=localhost -addext subjectAltName=DNS:localhost \
  -keyout "$dir/key" -out "$dir/crt" 2>/dev/null
cat >"$dir/report.lua" <<'EOF'
function done(run)
  local errors = run.errors.connect + run.errors.read + run.errors.write + run.errors.status + run.errors.timeout
  print(string.format("result %d %.0f %f %d", run.requests, run.bytes, run.duration / 1e6, errors))
end
EOF
# nginx's workers run as another user.
chmod o+x "$dir"
mkdir -m 755 "$dir/files"
head -c 30000 /dev/urandom >"$dir/files/30kB"
head -c 20000000 /dev/urandom >"$dir/files/20MB"
chmod 644 "$dir"/files/*
start_nginx backend 1 "server { listen 8000; root $dir/files; sendfile on; tcp_nopush on; location = / { return 200 'hello'; } }"
start_nginx proxy "$(nproc)" "upstream backend { server $address:8000; keepalive 128; keepalive_requests 10000000; }
  server { listen 8443 ssl reuseport; ssl_protocols TLSv1.3; ssl_certificate $dir/crt; ssl_certificate_key $dir/key;
    location / { proxy_max_temp_file_size 0;
      proxy_pass http://backend; proxy_http_version 1.1; proxy_set_header Connection ''; proxy_set_header Host \$host;
      proxy_set_header X-Real-IP \$remote_addr; proxy_set_header X-Forwarded-For \$remote_addr; proxy_set_header X-Forwarded-Host \$host;
      proxy_set_header X-Forwarded-Port \$server_port; proxy_set_header X-Forwarded-Proto \$scheme; } }"
start_server "$dir" --node-ip $address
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
for path in '' 30kB 20MB; do
  for run in $(seq "$runs"); do
    # Neither proxy always runs first.
    ((run % 2 == 0)) || load "nginx$path" 8443 "$path"
    load "skiff$path" 443 "$path"
    ((run % 2 == 1)) || load "nginx$path" 8443 "$path"
  done
  row "answers of ${path:-5 bytes}: nginx" "$(rate "nginx$path")"
  row "  skiff" "$(rate "skiff$path")"
  row "  skiff / nginx" "$(ratio "skiff$path" "nginx$path")" ">= 1.2"
done
row "failed requests of both" "$(failures "$dir"/*.rates)" 0

for run in $(seq "$runs"); do
  # The load has to outlast the changes.
  duration=$((duration + 1)) load changing 443 &
  python3 benches/ingress_routes.py change "$routes" "$duration" "$run" >>"$dir/changes"
  wait $!
done
row "route changes under load" "$(median changes 1)/s" 100/s
row "from acknowledged to effective, median" "$(median changes 2) ms" "<= 30 ms"
row "the same, the slowest change of a run" "$(median changes 3) ms"
row "requests meanwhile" "$(rate changing)"
row "failed requests meanwhile" "$(failures "$dir/changing.rates")" 0

kubectl get --raw /apis/traefik.io/v1alpha1 >/dev/null 2>&1 || exit 0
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
for _ in $(seq "$runs"); do
  load ingress 443
  load route 443 '' "$host"
  load traefik 9443 '' "$host"
done
row "Traefik through an IngressRoute" "$(rate traefik)"
row "skiff through an IngressRoute" "$(rate route)"
row "skiff's IngressRoute / skiff's Ingress" "$(ratio route ingress)" ">= 1.0"
row "failed requests of all" "$(failures "$dir"/*.rates)" 0
