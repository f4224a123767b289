#!/usr/bin/env bash
# A destination from an edited file gets a snapshot at once. New credentials of a registry do not wait for an exec whose client has died.
. "$CHECKS/lib.sh"; . "$CHECKS/failover/site.bash"; . "$here/settings.bash"
machines server; laptop; mkdir $D/a $D/b
for place in a b; do
  restart_with 1 "volume-backups: $D/$place"
  is "a snapshot at the destination $place" yes "$(works "ls $D/$place/scheduled-*")"
done

runtime() { local p; for p in $(descendants $(pid)); do grep -qsx containerd /proc/$p/comm && echo $p; done; }
is_replaced() { [ -n "$(runtime)" ] && [ "$(runtime)" != "$old" ]; }
pod p; running pod/p
for websockets in true false; do
  KUBECTL_REMOTE_COMMAND_WEBSOCKETS=$websockets on 0 sh -c 'echo $$ >"$0"; exec kubectl --kubeconfig "$1" exec -i p -- sh -c "echo begun; sleep 1d"' \
    $D/exec.pid $D/laptop.yaml < <(sleep 300) >$D/said &
  within 60 grep -q begun $D/said || broken "the command does not begin"
  kill -9 $(cat $D/exec.pid); wait $!; : >$D/said

  old=$(runtime); echo "configs: {a.test: {auth: {username: u, password: pw-$websockets}}}" >$D/registries.yaml
  config set private-registry=$D/registries.yaml >/dev/null
  is "containerd is replaced, with WebSockets $websockets" yes "$(works is_replaced)"
  within 60 k exec p -- true || broken "the pod does not answer"
done
tally
