# shellcheck shell=sh
# Starts `skiff server` as a child process, for the scripts that source this file. They set $binary.

# start_server DIR [FLAG...]: starts a server with DIR/data, DIR/kubeconfig and DIR/log, and sets $server to its process ID.
start_server() {
  server_dir=$1
  shift
  mkdir -p "$server_dir"
  "${binary:?}" server --config /dev/null --data-dir "$server_dir/data" --write-kubeconfig "$server_dir/kubeconfig" "$@" \
    >>"$server_dir/log" 2>&1 &
  server=$!
}

# server_is_ready PORT: the last started server has written its kubeconfig, and reports that it is ready.
server_is_ready() { [ -s "$server_dir/kubeconfig" ] && curl -sk --max-time 1 "https://127.0.0.1:$1/readyz" | grep -q '^ok'; }

# await COMMAND...: repeats the command until it succeeds. Exits after 600 tries, or when the last started server has ended.
await() {
  for _ in $(seq 600); do
    "$@" >/dev/null 2>&1 && return
    kill -0 "$server" 2>/dev/null || break
    sleep 0.2
  done
  tail -n 40 "$server_dir/log" >&2
  echo "gave up waiting for: $*" >&2
  exit 1
}
