#!/usr/bin/env bash
# record.sh BINARY FOLDER - records what the checks of the group `releases` open, with the binary of a release. Needs root.
#
#   members.tar.xz       the directories of three servers that were killed, and objects.json, which they must serve
#   agent.tar.xz         the directory of their agent, which lost its power while a pod ran; pod.txt has the pod's name and addresses
#   destination.tar.xz   a snapshot, and two backups of a volume
#
# The archives hold keys and tokens, which protect nothing.
if [ -z "${PART:-}" ]; then
  [ $# = 2 ] || { sed -n '2,/^if /s/^# \{0,1\}//p' "$0" >&2; exit 2; }
  checkout=$(realpath "$(dirname "$0")/../..")
  SKIFF_BIN=$(realpath -e "$1") && mkdir -p "$2" && FOLDER=$(realpath "$2") || exit
  export SKIFF_BIN FOLDER CHECKS=$checkout/tests/cluster/checks PATH=$checkout/tools/lab:$PATH
  # Each part has an isolation of its own.
  PART=cluster "$0" && PART=destination "$0"
  exit
fi

# shellcheck source=tests/cluster/checks/lib.sh
. "$CHECKS/lib.sh"
# shellcheck source=tests/cluster/checks/releases/fixtures.bash
. "$CHECKS/releases/fixtures.bash"
use_fixed_lab
# A data directory names the binary.
cp "$SKIFF_BIN" "$D/skiff" || broken "cannot copy the binary"
SKIFF_BIN=$D/skiff
echo 00000000-0000-4000-8000-000000000000 >"$D/boot-id"
mount --bind "$D/boot-id" /proc/sys/kernel/random/boot_id || broken "cannot cover the boot ID"

# skiff's own CAs end after ten years, and the tests with them. Other certificates are renewed when skiff starts.
make_lasting_authorities() {
  local name tls=$D/1/server/tls
  mkdir -p "$tls"
  for name in server-ca client-ca request-header-ca; do
    faketime 2020-01-01 openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 36500 -subj "/CN=recorded-$name" \
      -addext keyUsage=critical,digitalSignature,keyCertSign -keyout "$tls/$name.key" -out "$tls/$name.crt" 2>/dev/null ||
      broken "cannot make $name"
  done
}

# pack FILE DIRECTORY ARGUMENTS-OF-TAR...
pack() {
  tar -C "$2" --numeric-owner --sort=name --sparse --warning=no-file-ignored -c "${@:3}" | xz -9e >"$FOLDER/$1"
  [ "${PIPESTATUS[*]}" = "0 0" ] || broken "cannot write $1"
}

create_objects() {
  apply <"$COMPAT/objects.yaml"
  within 60 k get widgets || broken "the CRD is not served"
  apply <<<'{apiVersion: example.com/v1, kind: Widget, metadata: {name: first, labels: {recorded: ""}}, spec: {size: 3}}'
}

record_cluster() {
  local i service_ip
  export LAB_KUBECONFIG=$D/kc1
  lab hosts "$L" 4
  make_lasting_authorities
  start_member 1
  within 90 k get storageclass local-path || broken "no server"
  start_member 2
  start_member 3
  start_agent
  within 90 "[ \"\$(voters 1)\" = 'n1 n2 n3' ] && ready n4" || broken "no cluster"

  create_objects
  service_ip=$(field service/web .spec.clusterIP)
  within 120 "[ -n \"\$(page $service_ip)\" ]" || broken "the Service does not answer"
  echo "$(field pods '.items[0].metadata.name') $(field pods '.items[0].status.podIP') $service_ip" >"$D/pod.txt"

  # Nothing tells when the agent has written its offline copy, which it does a few seconds after a change.
  sleep 20
  power_off 4
  # The image and containerd's files are much larger than all the rest. The checks bring the image.
  # The allocated address goes too: containerd would release it with the dead sandbox, and the new sandbox would then take it.
  pack agent.tar.xz "$D" --exclude=4/agent/{images,imported-images.json,containerd,'network/10.*'} 4 storage pod.txt

  lab stop "$L" 3 KILL
  within 60 "k apply -f - <<<'{apiVersion: v1, kind: ConfigMap, metadata: {name: missed-by-n3, labels: {recorded: \"\"}}}'" ||
    broken "two servers take no write"
  objects_at 1 >"$D/objects.json"
  [ "$(jq length "$D/objects.json")" = 7 ] || broken "objects are missing"
  for i in 1 2; do lab stop "$L" "$i" KILL; done
  pack members.tar.xz "$D" --exclude='?/agent/images' 1 2 3 objects.json
}

record_destination() {
  # shellcheck source=tests/cluster/checks/backups/backups.bash
  . "$CHECKS/backups/backups.bash"
  make_lasting_authorities
  site 1
  filled db n1 older
  backup db older
  fill "$(directory_of db)" || broken "cannot fill the volume"
  backup db newer
  must k create configmap precious --from-literal key=value
  must on 1 skiff snapshot save --kubeconfig "$D/kc"

  lab stop "$L" 1
  pack destination.tar.xz "$STORE" .
}

case $PART in
cluster) record_cluster ;;
destination) record_destination ;;
esac
right "recorded the $PART in $FOLDER"
