#!/usr/bin/env bash
# tests/machine/board/mixed.sh FILE - an emulated board with the file of a release joins a server of this host, which is x86_64.
#
# The board runs an application with a volume behind its Ingress, with skiff's shim and crun. A file of over 4 GB in that volume is
# served, cloned, moved to the other processor and back, and erased. Then the power is cut.
# SKIFF_BINARY is the server's binary. board.sh lists the requirements and more variables.
# shellcheck disable=SC2016,SC2086,SC2119,SC2329 # for the reasons in the .shellcheckrc of the checks
CHECKS=$(realpath "$(dirname "$0")/../../cluster/checks")
SKIFF_BIN=$(realpath -e "${SKIFF_BINARY:?set SKIFF_BINARY}") && file=$(realpath -e "${1:?name the file of a release}") || exit 2
export SKIFF_BIN PATH=$CHECKS/../../../tools/lab:$PATH
# shellcheck source=tests/cluster/checks/lib.sh
. "$CHECKS/lib.sh"

wait_secs=900
console=$("$here/board.sh" dir "$file")/console.log
await() { within $wait_secs "$2" || { tail -n 30 "$console"; warnings | tail; wrong "timed out waiting for $1"; }; }
on_board() { printf '%s\nexit\n' "$1" | on 0 busybox nc -w 120 198.18.0.2 23; }
boot() { background 0 "$here/board.sh" boot "$file" "token=$TOKEN" -netdev tap,id=lan,ifname=board,script=no -device virtio-net-pci,netdev=lan,romfile=; }
# The page has a line for each start of its container. starts HOST asks the ingress there.
starts() { on 0 curl -fsS -m 20 -H 'Host: web.test' "http://198.18.0.$1" | grep -c resolved; }
directory_of() { field "pv/$(field "pvc/$1" .spec.volumeName)" .spec.local.path; }

# The file has a word before 4 GiB and another beyond, so that an offset or a size of 32 bits shows.
offset=$(((1 << 32) + 4096)) size=$((5 << 30))
# Prints the command that shows the size and the words of that file in the claim $1.
show_large() {
  echo "cd $(directory_of "$1") && word() { dd if=large bs=1 skip=\$1 count=\$2 2>/dev/null; } &&" \
    "echo \$(stat -c %s large) \$(word 4096 3) \$(word $offset 4)"
}

up 1
# By default, all nodes keep their volumes at the path of the server's data directory, which is read-only on the board.
k -n kube-system create configmap local-path-config --from-literal "config.json=$(jq -cn --arg own "$D/1/storage" \
  '{nodePathMap: [{node: "n1", paths: [$own]}, {node: "board", paths: ["/var/lib/skiff/storage"]}]}')"
ip -n "lab-$L-0" tuntap add board mode tap
ip -n "lab-$L-0" link set board master lan up
"$here/board.sh" disks "$file" "$here/agent-init.sh" || broken "no board"
boot
await "the board's node" 'ready board'
echo "the board is $(on_board 'uname -m')"

k cordon n1
# shellcheck source=tests/machine/board/application.sh
(. "$here/application.sh"; kubectl() { KUBECTL=$(type -P kubectl) k "$@"; }; deploy)
await "the application" '[ "$(starts 2)" = 1 ]'
k uncordon n1
is "the application from the other machine" 1 "$(starts 1)"
is "the shim" '/var/lib/skiff/agent/runtime/.*/shim/.*' "$(on_board 'readlink /proc/$(pidof containerd-shim-runc-v2)/exe')"
is "the runtime" '.*crun' "$(on_board 'sort -u /run/skiff/containerd/io.containerd.runtime.v2.task/k8s.io/*/runtime')"
is "an exec" text "$(echo text | k exec -i deployment/web -- /bin/busybox cat)"
is "the log" '.*10.43.0.80.*' "$(k logs deployment/web)"

apply <<<"{apiVersion: v1, kind: Pod, metadata: {name: greedy}, spec: {nodeName: board, restartPolicy: Never,
  containers: [{name: c, image: 'skiff.test/busybox:1', command: [/bin/busybox, tail, /dev/zero], resources: {limits: {memory: 24Mi}}}]}}"
await "the greedy pod's end" '[ "$(field pod/greedy .status.phase)" = Failed ]'
is "the greedy pod" OOMKilled "$(field pod/greedy '.status.containerStatuses[0].state.terminated.reason')"
k delete pod greedy

on_board "cd $(directory_of web) && truncate -s $size large &&
  printf low | dd of=large bs=1 seek=4096 conv=notrunc && printf high | dd of=large bs=1 seek=$offset conv=notrunc,fsync"
large() { on 0 curl -fsS -m 60 -H 'Host: web.test' http://198.18.0.2/large "$@"; }
is "the large file's length" $size "$(large --head -o /dev/null -w '%header{content-length}')"
is "a range of it" high "$(large --range $offset-$((offset + 3)))"

apply <<<"{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: clone, annotations: {volume.kubernetes.io/selected-node: board}},
  spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}, dataSource: {kind: PersistentVolumeClaim, name: web}}}"
await "the clone" '[ "$(field pvc/clone .status.phase)" = Bound ]'
is "the clone" "$size low high" "$(on_board "$(show_large clone)")"

move() { on 1 timeout $wait_secs skiff volume move clone --to "$1" --yes --kubeconfig "$D/kc" || wrong "the move to $1 fails"; }
move n1
is "the file on the server" "$size low high" "$(sh -c "$(show_large clone)")"
move board
is "the file back on the board" "$size low high" "$(on_board "$(show_large clone)")"

clone=$(directory_of clone)
k delete pvc clone
await "the clone's erasure" "on_board 'test -e $clone || echo gone' | grep gone"

kill -9 "$(cat "${console%/*}/pid")"
# The disk stays locked until qemu is gone.
sleep 2
boot
await "the application after a power cut" '[ "$(starts 2)" = 2 ]'
is "the original" "$size low high" "$(on_board "$(show_large web)")"
k annotate pvc --all volume.skiff.io/backup-schedule=never
await "a clean status" 'on 1 env SKIFF_DATA_DIR=$D/1 skiff status | grep "No problems"'
tally
