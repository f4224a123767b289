#!/usr/bin/env bash
# measure.sh BINARY [PART]... - measures replicated volumes on two emulated machines, each figure beside its yardstick.
#
# The parts are memory, commits, standby and owner, in this order. Only the comparisons mean something, because the processors are emulated.
# shellcheck source=tests/machine/replicated/trial.bash
. "$(dirname "$0")/trial.bash"
parts=${*:2}
BENCH_SECS=${BENCH_SECS:-15} BENCH_TURNS=${BENCH_TURNS:-5}
export SIZE=256Mi

provide_scripts() {
  download "$1" by-hand.sh /root/by-hand.sh
  download "$1" memory.sh /root/memory.sh
}

# The pause lets the nodes give back what the last pods have used.
sample_memory() {
  sleep 30
  on "$1" ./memory.sh >"$D/$1/$2"
}

measure_memory() {
  local name number
  # The first pod loads modules and code that have nothing to do with volumes.
  for number in 1 2; do NODE=vm$number start_writer "warm$number" stateless; done
  await_rows warm1 warm2
  stop_writers warm1 warm2
  each sample_memory none

  for name in one two three; do start_writer $name file $name; done
  await_rows one two three
  stop_writers one two three
  await_paired
  each sample_memory three

  for number in 1 2; do
    paste "$D/$number"/{none,three} | awk -v node="vm$number" -v owned="$(on "$number" 'grep -c ro:Primary /proc/drbd || true')" '{
      printf "%s, the owner of %d of three volumes: %+.1f MiB = PSS %+.1f (from %.1f; anonymous %+.1f) and kernel %+.1f\n",
        node, owned, ($4 - $1 + $6 - $3) / 1024, ($4 - $1) / 1024, $1 / 1024, ($5 - $2) / 1024, ($6 - $3) / 1024 }'
  done
}

commits_of() { k exec "$1-0" -- pgbench -n -M prepared -f /bench.sql -T "$2" postgres | grep -oP '^tps = \K[\d.]+'; }

measure_commits() {
  local node turn name
  start_writer bench bench bench
  until_true commits_of bench 1
  await_paired
  node=$(k get pod bench-0 -o 'jsonpath={.spec.nodeName}')
  each on './by-hand.sh up'
  on "${node#vm}" './by-hand.sh serve'
  NODE=$node start_writer hand bench /srv/hand
  until_true commits_of hand 1

  for turn in $(seq "$BENCH_TURNS"); do
    for name in bench hand; do commits_of $name "$BENCH_SECS" >>"$D/$name.rates"; done
    say "turn $turn: $(tail -n 1 "$D/bench.rates") commits a second, and $(tail -n 1 "$D/hand.rates") by hand"
  done
  paste "$D"/{bench,hand}.rates | awk '{ ours += $1; hand += $2 }
    END { printf "commits a second: %.1f, and %.1f on DRBD by hand; ratio %.2f\n", ours / NR, hand / NR, ours / hand }'

  stop_writers bench hand
  on "${node#vm}" 'umount /srv/hand'
  each on 'drbdadm down hand; rm /etc/drbd.d/hand.res'
}

start_postgres() {
  start_writer postgres postgres postgres-data
  await_rows postgres
  recover postgres
}

measure_standby() {
  local since=$EPOCHREALTIME
  cut_power $((3 - $(machine_of postgres)))
  until_true stage_is postgres-data Alone
  await_rows postgres
  echo "the longest pause of commits when the standby loses power: $(longest_pause postgres "$since") s"
  recover postgres
}

# seconds_until_row NAME SINCE NODE
seconds_until_row() { awk -v since="$2" -v node="$3" '$1 > since && $2 == node { printf "%.1f", $1 - since; exit }' "$D/rows/$1"; }
guards_both() { k get node "vm$1" -o 'jsonpath={.metadata.annotations.failover\.skiff\.io/lease}' | grep postgres-0 | grep stateless-0; }

measure_owner() {
  local owner other since name
  owner=$(machine_of postgres) other=vm$((3 - owner))
  # A selector would exempt the pod from fail-over.
  k cordon "$other" >/dev/null
  start_writer stateless stateless
  await_rows stateless
  k uncordon "$other" >/dev/null
  until_true guards_both "$owner"

  since=$EPOCHREALTIME
  cut_power "$owner"
  for name in postgres stateless; do until_true wrote_since $name "$since" "$other"; done
  echo "after a power cut, PostgreSQL commits in $(seconds_until_row postgres "$since" "$other") s," \
    "and a StatefulSet without a volume runs in $(seconds_until_row stateless "$since" "$other") s"
  verify_rows postgres
}

wanted() { [[ ${parts:-$1} == *$1* ]]; }

step start_cluster "$1" 2 postgres
cp "$HERE"/agent/{by-hand,memory}.sh "$D/files/"
each provide_scripts
if wanted memory; then step measure_memory; fi
if wanted commits; then step measure_commits; fi
if wanted standby || wanted owner; then step start_postgres; fi
if wanted standby; then step measure_standby; fi
if wanted owner; then step measure_owner; fi
