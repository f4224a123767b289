#!/usr/bin/env bash
# An archive that is damaged, cut short, too large or for another architecture gets a clear error. An interrupted upload leaves nothing.
# Pods go on starting from the earlier build, and none is evicted.
. "$CHECKS/lib.sh"; . "$here/images.bash"
lab hosts $L 1; mkdir -p $D/1/agent/containerd; mount -t tmpfs -o size=160m small $D/1/agent/containerd || broken "cannot mount"
up 1; laptop; import app:dev good
pod bystander; running pod/bystander
refusal() { local saw; saw=$(image import "$@") && echo accepted || tail -n 1 <<<"$saw"; }
spoil() { python3 -c 'import sys; data = bytearray(sys.stdin.buffer.read()); data[-500_000] ^= 1; sys.stdout.buffer.write(data)'; }
used_mib() { df -m --output=used $D/1/agent/containerd | tail -n 1; }

is "a changed byte" ".*damaged.*" "$(build app:dev bad | spoil | refusal -)"
is "a changed byte in Docker's earlier format" ".*damaged.*corrupted.*" "$(build app:dev bad --legacy | spoil | refusal -)"
is "an archive that is cut short" ".*ends within a file.*" "$(build app:dev short --filler-mib 8 2>/dev/null | head -c 7M | refusal -)"
is "another file" ".*not a complete tar archive.*" "$(refusal $SKIFF_BIN)"
is "no input" ".*no named image.*" "$(refusal - </dev/null)"
is "another architecture" ".*built for linux/riscv64, but the nodes are.*" "$(build app:dev other --architecture riscv64 | refusal -)"
is "an image that is too large" ".*not enough disk space.*" "$(build app:dev large --filler-mib 100 2>/dev/null | refusal -)"

python3 -c 'import io, sys, tarfile, gzip, hashlib, json
layer = io.BytesIO()
with tarfile.open(fileobj=layer, mode="w") as tar:
    info = tarfile.TarInfo("zeros"); info.size = 200 << 20; tar.addfile(info, open("/dev/zero", "rb"))
config = {"os": "linux", "architecture": sys.argv[1], "rootfs": {"diff_ids": ["sha256:" + hashlib.sha256(layer.getvalue()).hexdigest()]}}
files = {"l": gzip.compress(layer.getvalue(), 1), "c": json.dumps(config).encode(),
    "manifest.json": json.dumps([{"Config": "c", "RepoTags": ["app:dev"], "Layers": ["l"]}]).encode()}
with tarfile.open(fileobj=sys.stdout.buffer, mode="w|") as tar:
    for name, data in files.items():
        info = tarfile.TarInfo(name); info.size = len(data); tar.addfile(info, io.BytesIO(data))
' $(field node/n1 .status.nodeInfo.architecture) >$D/packed.tar
is "an image that is too large only when it is unpacked" ".*disk.*" "$(refusal $D/packed.tar)"
within 20 '[ $(used_mib) -lt 40 ]'; before=$(used_mib); echo "in use: $before MiB"

build app:dev stopped --filler-mib 40 >$D/large.tar; mkfifo $D/slow
LAB_KUBECONFIG=$D/laptop.kc background 0 sh -c 'echo $$ >"$0"; exec skiff image import "$1"' $D/import.pid $D/slow
exec 7>$D/slow; head -c 30M $D/large.tar >&7
within 20 '[ $(used_mib) -gt $((before + 20)) ]' || broken "the upload does not begin"
kill -9 $(cat $D/import.pid); exec 7>&-
is "the space of an interrupted upload is freed" yes "$(works '[ $(used_mib) -le $((before + 2)) ]')"

is "the build after all these" good "$(sees app:dev 1)"
is "the other pod" "Running 0" "$(field pod/bystander .status.phase) $(field pod/bystander '.status.containerStatuses[0].restartCount')"
image import $D/large.tar
is "the interrupted import, repeated" stopped "$(sees app:dev 1)"
tally
