#!/usr/bin/env bash
# site.sh [--lab] - backs up PostgreSQL and SQLite under writes to SeaweedFS, destroys their machine, and brings them back on an
# emulated Debian machine with another name, by the commands in docs/tasks/backup.md.
#
# With --lab, the new machine is a host of the lab. That has no service manager, so it takes the steps of `skiff restore` instead.
# Variables: SKIFF_BINARY, WEED (default: weed in PATH), SKIFF_VM_DIR (where tools/vm.sh has built its image), KEEP_SECS (how long
# the emulated machine stays after a failure).
. "$(dirname "$0")/databases.bash"
WEED=$(command -v "${WEED:-weed}") || broken "no weed: install conda-forge's seaweedfs, or set WEED"
ACCESS_KEY=trial-access-key
SECRET_KEY=trial-secret-key

# start_s3 NAMESPACE: the network namespace has no way out.
start_s3() {
  mkdir -p $D/s3
  jq -n --arg a $ACCESS_KEY --arg s $SECRET_KEY \
    '{identities: [{name: "trial", credentials: [{accessKey: $a, secretKey: $s}], actions: ["Admin", "Read", "Write", "List"]}]}' >$D/s3.json
  env -C $D/s3 -i nsenter --net=/run/netns/$1 "$WEED" server -dir $D/s3 -ip 127.0.0.1 -ip.bind 0.0.0.0 -master.volumeSizeLimitMB 64 \
    -volume.max 40 -s3 -s3.config $D/s3.json >>$D/s3.log 2>&1 &
  weed_pid=$!; disown
  local put=(nsenter "--net=/run/netns/$1" curl -sf -m 10 --noproxy '*' -X PUT --aws-sigv4 aws:amz:us-east-1:s3 -u "$ACCESS_KEY:$SECRET_KEY"
    -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD')
  is_writable() { "${put[@]}" http://127.0.0.1:8333/site; "${put[@]}" -d up http://127.0.0.1:8333/site/probe; }
  within 120 is_writable || broken "SeaweedFS does not start: $(tail -n 1 $D/s3.log)"
}
stop_s3() { kill $weed_pid; within 60 "! grep -q '^State:.[RSD]' /proc/$weed_pid/status" || kill -9 $weed_pid; }

# Prints the commands of the first example in docs/tasks/backup.md that has `skiff restore`, one a line, with this trial's bucket and URL.
documented_commands() {
  awk -v RS= '/^    / && /skiff restore/ { print; exit }' "$SOURCES/docs/tasks/backup.md" | sed -e :a -e '/\\$/{N;s/\\\n *//;ba}' -e 's/^ *//' |
    sed -E -e 's/(--s3-endpoint)[ =][^ ]+/\1 10.77.0.254:8333 --s3-insecure/; s/(--s3-bucket)[ =][^ ]+/\1 site/' \
      -e "s/(--s3-access-key)[ =][^ ]+/\\1 $ACCESS_KEY/; s/(--s3-secret-key[ =]|SKIFF_S3_SECRET_KEY=)[^ ]+/\\1$SECRET_KEY/" \
      -e 's|URL/|file:///root/|'
}

# An apt archive with this host's restic.
make_archive() {
  install -D "$(command -v restic)" $D/package/usr/bin/restic; mkdir $D/package/DEBIAN $D/archive
  printf '%s\n' 'Package: restic' 'Version: 1' 'Architecture: amd64' 'Maintainer: skiff' 'Description: restic' >$D/package/DEBIAN/control
  local deb=$D/archive/restic.deb
  dpkg-deb -Znone --build $D/package $deb >/dev/null || return
  printf '%s\n' "$(cat $D/package/DEBIAN/control)" 'Filename: ./restic.deb' "Size: $(stat -c %s $deb)" \
    "SHA256: $(sha256sum <$deb | cut -d ' ' -f 1)" >$D/archive/Packages
}

# After a failure, shows the service's log, and keeps the machine for as long as asked.
end_trial() {
  [ $result != 0 ] || return
  on_vm 'journalctl --no-pager -u skiff -n 60'
  [ -n "${KEEP_SECS:-}" ] || return
  say "until $D/done exists: nsenter -m -t $LAB_ISOLATED env SKIFF_VM_DIR=$D/vm $SOURCES/tools/vm.sh sh 1"
  within $KEEP_SECS test -e $D/done
}

restore_on_emulated_machine() {
  prepare_vm
  trap 'end_trial; stop_s3; vm down; clean_up' EXIT
  stop_s3; vm up 1 || broken "the machine does not boot"; start_s3 skiffvm

  # The machine has no way out. These stand in for the release, Debian's archive and a registry.
  make_archive || broken "cannot package restic"
  on_vm 'mkdir -p /var/lib/skiff/agent/images /srv' && to_vm $D/databases.tar /var/lib/skiff/agent/images &&
    to_vm $D/bin/skiff "$SOURCES/install.sh" /root && to_vm $D/archive /srv &&
    on_vm 'echo "deb [trusted=yes] file:/srv/archive ./" >/etc/apt/sources.list && apt-get -qq update' || broken "cannot prepare the machine"

  k() { on_vm "skiff kubectl $(printf '%q ' "$@")"; }
  local command
  for command in "${commands[@]}"; do
    say "vm1# $command"
    on_vm "export TOKEN=$TOKEN SKIFF_INSTALL_BINARY=/root/skiff SKIFF_INSTALL_WAIT_SECS=900; $command" || give_up "this fails: $command"
  done
  ANSWER_SECS=1200
}

if [ "${1:-}" != --lab ]; then
  [ -f "$image_dir/base.img" ] || broken "run tools/vm.sh build first"
  mapfile -t commands < <(documented_commands)
  [[ ${#commands[@]} = [123] ]] || wrong "docs/tasks/backup.md has ${#commands[@]} commands for a lost site"
fi

make_image; lab hosts $L 2; lab image $L $D/databases.tar
start_s3 lab-$L-0; use_bucket 198.18.0.254:8333
up 1 "${DESTINATION[@]}"; start_databases n1
for name in "${DATABASES[@]}"; do await "rows of $name" "[ \$(lines $name) -ge 50 ]"; mark $name; done
must volume backup --all; volume backups
for name in "${DATABASES[@]}"; do
  writes $name
  is "the guarantee for $name" Frozen "$(field volumebackup/$(completed $name | tail -n 1) .status.consistency)"
done

# Nobody saves a snapshot by hand: the server has to.
has_snapshot() {
  local files=("$D"/1/server/snapshots/*.gz)
  [ "$(on 1 skiff snapshot ls "${files[-1]##*/}" "${DESTINATION[@]:1}" --data-dir $D/outside | grep -cE '^(persistentvolumes|statefulsets.apps)/')" = 4 ]
}
await "a snapshot with both databases in the bucket" has_snapshot 180

say "destroying n1"; reinstall 1
if [ "${1:-}" = --lab ]; then restore_site; else restore_on_emulated_machine; fi
for name in "${DATABASES[@]}"; do
  verify "restored" $name
  is "the node of $name" 'n2|vm1' "$(node_of $name)"
done

# The first machine was a host of the lab. This one may have systemd and cgroup v2, and is slow if it is emulated.
if [ "${1:-}" != --lab ]; then
  must k annotate pvc sqlite volume.skiff.io/freeze-timeout=10m
  is "a backup on the new machine" '.*consistency Frozen' "$(on_vm 'skiff volume backup sqlite' | tail -n 1)"
  verify "thawed" sqlite
fi
tally
