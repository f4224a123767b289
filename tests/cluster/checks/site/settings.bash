# Sourced after lib.sh and failover/site.bash. Host 0 stands for a laptop, which has only a kubeconfig.
# shellcheck disable=SC2154 # site.bash sets admin_host.

laptop() { sed "s|https://127.0.0.1:|https://${1:-198.18.0.1}:|" $D/kc1 >$D/laptop.yaml; }   # laptop [ADDRESS]
config() { LAB_KUBECONFIG=$D/laptop.yaml on 0 skiff config "$@" 2>&1; }
setting() { config show $1 -o json | jq -r '.[0] | "\(.value) (\(.origin))"'; }
reasons() { on $admin_host skiff status --data-dir $D/$admin_host -o json | jq -r '.problems[] | "\(.subject):\(if .cause == "" then .reason else .cause end)"' | grep -E "$1" | sort | xargs; }
reports() { within ${4:-60} "[[ \"\$(reasons '$2')\" =~ ^($3)$ ]]"; is "$1" "$3" "$(reasons "$2")"; }   # reports CASE FILTER EXPECTED
becomes() { within 30 "[[ \"\$(setting $2)\" =~ ^($3)$ ]]"; is "$1" "$3" "$(setting $2)"; }   # becomes CASE NAME EXPECTED
# restart_with HOST [LINES OF CONFIG.YAML]
restart_with() {
  printf '%s\n' "${@:2}" >$D/config$1.yaml; lab stop $L $1
  grep -qx -- --config $D/$1.args || printf '%s\n' --config $D/config$1.yaml >>$D/$1.args
  local before; before=$(grep -c 'server is ready' $D/$1.log); lab start $L $1
  within 60 "[ \$(grep -c 'server is ready' $D/$1.log) -gt $before ]" && within 60 config || broken "n$1 does not return: $(tail -n 1 $D/$1.log)"
}
# receiver PORT: host 0 notes the sender, the path, the header Key and the body of each request in $D/received.
receiver() {
  background 0 python3 -c 'import http.server, sys
class Receiver(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        with open(sys.argv[2], "a") as log: print(self.client_address[0], self.path, self.headers["Key"], body[:300], file=log)
        self.send_response(200); self.send_header("Content-Length", "0"); self.end_headers()
    do_GET = do_POST
http.server.ThreadingHTTPServer(("198.18.0.254", int(sys.argv[1])), Receiver).serve_forever()' $1 $D/received
}
