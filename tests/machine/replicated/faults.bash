# shellcheck shell=bash
# The faults, and `mend`, which ends them all. A fault fails if it could not be caused, as on a machine that is off.
#
# No fault cuts ssh or the way to the judge, so the judge also hears a writer that has lost the cluster.

cut_power() {
  is_on "$1" || return
  vm "$1" cut
  end_daemon "ssh$1"
}

cut_site() {
  local number
  # All stop at once, so that none has time to react to another's end.
  # shellcheck disable=SC2046 # one word for each process
  kill -STOP $(cat "$D"/[0-9]/pid* "$D"/s[123].pid 2>/dev/null) 2>/dev/null || true
  kill_servers
  for number in $(seq "$AGENTS"); do cut_power "$number" || true; done
}

# drop HOOK MATCH
drop() { outside nft "add table bridge wire; add chain bridge wire $1 { type filter hook $1 priority 0; }; add rule bridge wire $1 $2 drop"; }
# lose_packets FROM TO
lose_packets() { drop forward "iifname skiffvm$1 oifname skiffvm$2"; }
cut_link() { lose_packets "$1" "$2" && lose_packets "$2" "$1"; }
# A server's own packets to a node may come from any address of this host.
lose_requests() {
  drop input "iifname skiffvm$1 ip protocol != tcp" && drop input "iifname skiffvm$1 tcp sport != 22 tcp dport != 8000-8002"
}
lose_answers() {
  drop output "oifname skiffvm$1 ip protocol != tcp" && drop output "oifname skiffvm$1 tcp dport != 22 tcp sport != 8000-8002"
}
cut_from_servers() { lose_requests "$1" && lose_answers "$1"; }
cut_from_all() { cut_from_servers "$1" && drop forward "iifname skiffvm$1" && drop forward "oifname skiffvm$1"; }
mend_links() { outside nft flush ruleset; }

# harm MACHINE COMMAND: the watchdog may switch the machine off meanwhile.
harm() { COMMAND_SECS=30 on "$1" "$2" && touch "$D/$1/harmed"; }

hang_disk() { harm "$1" 'dmsetup suspend --noudevsync --noflush --nolockfs storage'; }
# The disk fails until the next boot.
fail_disk() {
  touch "$D/$1/failed-disk"
  harm "$1" "dmsetup load storage --table \"0 \$(</sys/block/vdb/size) error\"; dmsetup resume --noudevsync --noflush --nolockfs storage"
}
# fallocate keeps what it has got when the space ends. On a disk that hangs, it has to wait in the background.
fill_disk() {
  harm "$1" 'cd /var/lib/skiff/storage; { fallocate -l 4G .filler || dd if=/dev/zero of=.filler2 bs=64k; } >/dev/null 2>&1 &'
}

signal_skiff() { harm "$1" "systemctl kill --kill-whom main -s $2 skiff-agent"; }
stop_skiff() { harm "$1" 'systemctl stop --no-block skiff-agent'; }
hang_skiff() { signal_skiff "$1" STOP; }
# systemd starts it again.
crash_skiff() { signal_skiff "$1" KILL; }
# systemd cannot start it again.
kill_skiff() { harm "$1" 'chmod -x /usr/local/bin/skiff' && signal_skiff "$1" KILL; }
# Puts another file with the same program in the binary's place. Two files take turns, which spares a copy each time.
upgrade_skiff() {
  COMMAND_SECS=120 on "$1" 'cd /root; [ -f skiff.twin ] || { cp skiff twin.new; sync twin.new; mv twin.new skiff.twin; }
    if [ skiff -ef /usr/local/bin/skiff ]; then ln -f skiff.twin /usr/local/bin/skiff; else ln -f skiff /usr/local/bin/skiff; fi' &&
    harm "$1" 'systemctl restart --no-block skiff-agent'
}
kill_server() { [ -f "$D/s$1.pid" ] && end_daemon "s$1"; }

save_snapshot() { sk snapshot save --kubeconfig "$D/kc1" >>"$D/logs/snapshots.log" 2>&1; }

# Goes back to the last snapshot of save_snapshot, as docs/tasks/backup.md says.
restore_snapshot() {
  local file
  file=$(find "$D/s1/server/snapshots" -name 'on-demand-*.gz' -printf '%T@ %p\n' | sort -n | tail -n 1 | cut -d ' ' -f 2)
  kill_servers
  sk snapshot restore "$file" --data-dir "$D/s1" --token "$TOKEN" >>"$D/logs/snapshots.log" 2>&1 ||
    fail "cannot restore: $(tail "$D/logs/snapshots.log")"
  rm -rf "$D"/s[23]/server
  join_servers
}

# begin_resync CLAIM: returns while the standby catches up, and fails if it has missed that time.
begin_resync() {
  local owner mount
  owner=$(owner_of "$1") && mount=$(mount_of "$1") && cut_link "$owner" "$(standby_of "$1")" || return
  until_true stage_is "$1" Alone
  on "$owner" "dd if=/dev/zero of=$mount/ballast bs=1M count=32 oflag=direct conv=notrunc status=none" || return
  mend_links
  POLL_SECS=0.2 until_true stage_is "$1" 'Joining|Paired'
  stage_is "$1" Joining >/dev/null
}

mend_machine() {
  [ ! -e "$D/$1/failed-disk" ] || cut_power "$1" || true
  rm -f "$D/$1/failed-disk"
  boot "$1"
  [ -e "$D/$1/harmed" ] || return 0

  # The watchdog may still switch the machine off.
  COMMAND_SECS=60 on "$1" 'dmsetup resume --noudevsync storage; rm -f /var/lib/skiff/storage/.filler*; chmod +x /usr/local/bin/skiff
    systemctl kill --kill-whom main -s CONT skiff-agent 2>/dev/null || true; systemctl start --no-block skiff-agent' || return 0
  rm "$D/$1/harmed"
}

mend() {
  mend_links
  restart_servers
  each mend_machine
}

is_calm() {
  local number name
  for number in $(seq "$AGENTS"); do is_on "$number" && [ ! -e "$D/$number/harmed" ] || return; done
  for name in "$@"; do wrote_since "$name" $((EPOCHSECONDS - 2)) || return; done
  for number in $(seq "$AGENTS"); do holds_lease "$number" || return; done
  [ "$CLASS" != replicated ] || is_whole || return
  for number in $(seq "$AGENTS"); do COMMAND_SECS=30 on "$number" 'systemctl is-active skiff-agent' || return; done
}

# recover WRITER...: mends everything, and waits until the writers write and all volumes are paired.
recover() {
  local deadline=$((SECONDS + WAIT_SECS)) mended
  mend
  mended=$EPOCHREALTIME
  until is_calm "$@" >/dev/null 2>&1 && (for name; do wrote_since "$name" "$mended" >/dev/null || exit; done); do
    ((SECONDS < deadline)) || fail "the cluster has not recovered: $(k get nodes,pods,replicatedvolumes.volume.skiff.io -o wide 2>&1)"
    sleep 1
    # A guard that has given up resets its machine even after the fault has ended.
    each mend_machine
  done
}
