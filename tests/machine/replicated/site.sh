#!/usr/bin/env bash
# site.sh BINARY - a site of two emulated servers and a witness loses the owner of a replicated volume, and then everything.
#
# This host is the witness, the bucket, and the machine on which a drill and a restore bring the site back. It needs moto, restic and containerd.
# shellcheck source=tests/machine/replicated/trial.bash
. "$(dirname "$0")/trial.bash"
API=https://10.77.0.1:6443
BUCKET=(--s3-endpoint "$HOST:9000" --s3-insecure --s3-bucket site --s3-access-key key --s3-secret-key secret)

use_server() { on "$1" 'cat /etc/skiff/skiff.yaml' | sed "s/127.0.0.1/10.77.0.$1/" >"$D/kc1"; }
add_restic() { download "$1" restic /usr/local/bin/restic; }

start_site() {
  local moto=$SOURCES/target/moto/bin/python3
  start_machines "$1" 2 file
  [ -x "$moto" ] || moto=python3
  daemon bucket "$moto" -m moto.server --host "$HOST" --port 9000
  cp "$(command -v restic)" "$D/files/"

  install_skiff 1 'server --failover --election-timeout 2s'
  install_skiff 2 "server --server $API --election-timeout 2s"
  daemon s3 "$D/files/skiff" server --witness --server $API --token "$TOKEN" --election-timeout 2s --node-name witness --data-dir "$D/s3" \
    --{bind-address,node-ip}=10.77.0.253
  use_server 1
  each add_restic
  each until_holds_lease
}
until_holds_lease() { until_true holds_lease "$1"; }

back_up() {
  start_writer file file file
  outside curl -fsS -X PUT "http://$HOST:9000/site" >/dev/null
  sk config set volume-backups=s3 s3=true "s3-endpoint=$HOST:9000" s3-insecure=true s3-bucket=site s3-access-key=key s3-secret-key=secret
  await_rows file
  await_paired

  cut -d ' ' -f 2- "$D/rows/file" >"$D/rows/backed-up"
  until_true sk volume backup default/file
  sk snapshot save --kubeconfig "$D/kc1"
}

# The machine takes a vote with it, so the witness decides.
lose_owner() {
  local owner
  owner=$(owner_of file)
  use_server $((3 - owner))
  cut_power "$owner"
  until_true wrote_since file 0 "vm$((3 - owner))"
  verify_rows file
  check_kernels
}

# restore NAME [FLAG]: one machine without DRBD gets the volume as a local one.
restore() {
  local own=(--data-dir "$D/$1" --node-name "$1")
  outside "$D/files/skiff" restore --step snapshot --token "$TOKEN" "${BUCKET[@]}" "${own[@]}" "${@:2}"
  install -D "$D/files/image.tar" "$D/$1/agent/images/image.tar"
  # `ip netns exec` hides the cgroups.
  daemon "$1" nsenter --target $$ --mount "$D/files/skiff" server "${own[@]}" --write-kubeconfig "$D/kc1" --node-ip 10.77.0.251
  outside timeout "$WAIT_SECS" "$D/files/skiff" restore --step volumes --replace-all-nodes --kubeconfig "$D/kc1" "${own[@]}" "${@:2}"

  until_true stored_rows file
  is "the rows that the backup should have" '' "$(grep -avxFf "$D/rows/file.stored" "$D/rows/backed-up" | head)"
  is "the reports of a volume that waits" '' "$(sk status --data-dir "$D/$1" | grep -A 1 '^error: .*volume' || true)"
  end_daemon "$1"
  nsenter --net=/run/netns/skiffvm "$D/files/skiff" killall --data-dir "$D/$1"
}

lose_site() {
  cut_site
  restore spare --drill
  restore new
}

step start_site "$1"
step back_up
step lose_owner
step lose_site
