# shellcheck shell=bash
# The pods that write, and the verdict on their rows. A writer's kind is postgres, sqlite, file, stateless or bench.
#
# The judge's file $D/rows/NAME has a line "TIME NODE INSTANCE NUMBER" for each acknowledged row.
IMAGE=skiff.test/writers:1

postgres_home() { find /usr/lib/postgresql -mindepth 1 -maxdepth 1 | sort -V | tail -n 1; }

# Makes PostgreSQL's data directory on this host, because initdb would take an emulated machine minutes.
make_seed() {
  local seed as_nobody=(setpriv --reuid 65534 --regid 65534 --clear-groups env --chdir=/)
  seed=$(mktemp -d /dev/shm/seed.XXXXXX)
  chown 65534 "$seed"
  "${as_nobody[@]}" "$1/bin/initdb" --no-sync --no-locale --data-checksums --wal-segsize 1 -A trust -U postgres "$seed" >/dev/null
  printf '%s\n' "listen_addresses = ''" "unix_socket_directories = '/tmp'" 'shared_buffers = 4MB' 'max_connections = 10' 'jit = off' \
    'timezone = GMT' 'log_timezone = GMT' 'min_wal_size = 4MB' 'max_wal_size = 16MB' 'checkpoint_timeout = 60s' \
    'recovery_init_sync_method = syncfs' 'max_logical_replication_workers = 0' >>"$seed/postgresql.conf"
  # Without the templates, the directory has a third of the files.
  printf '%s\n' 'create table rows (n bigint primary key, writer text)' 'create table bench (n bigint)' 'create extension amcheck' \
    'update pg_database set datistemplate = false' 'drop database template0' 'drop database template1' |
    "${as_nobody[@]}" "$1/bin/postgres" --single -D "$seed" -c exit_on_error=on -c log_checkpoints=off postgres >/dev/null
  tar -cf "$D/seed.tar" -C "$seed" .
  rm -rf "$seed"
}

# make_image KIND...
make_image() {
  local home files=("$HERE/writers/run.sh=/run.sh")
  [[ $* != *sqlite* ]] || files+=("$(command -v sqlite3)") || fail "install sqlite3"
  if [[ $* == *postgres* ]]; then
    home=$(postgres_home) || fail "install postgresql"
    make_seed "$home"
    echo 'postgres:x:999:999::/tmp:/bin/sh' >"$D/passwd"
    echo 'insert into bench values (1)' >"$D/bench.sql"
    files+=("$D/passwd=/etc/passwd" "$D/seed.tar=/seed.tar" "$D/bench.sql=/bench.sql" "/usr/share/postgresql/${home##*/}/timezonesets")
    files+=("$home"/bin/{postgres,psql,pg_amcheck,pgbench} "$home"/lib/{plpgsql,amcheck}.so)
  fi
  "$SOURCES/tools/lab/mkimage" $IMAGE "$D/files/image.tar" "${files[@]}" >/dev/null
}

# start_writer NAME KIND [VOLUME [WAL_VOLUME]]: a volume is the name of a new claim, or a path on the node NODE.
start_writer() {
  local volume volumes='' mounts='' source targets=(data wal)
  for volume in "${@:3}"; do
    source="hostPath: {path: $volume}"
    if [[ $volume != /* ]]; then
      claim "$volume"
      source="persistentVolumeClaim: {claimName: $volume}"
    fi
    volumes+="{name: ${targets[0]}, $source}, "
    mounts+="{name: ${targets[0]}, mountPath: /${targets[0]}}, "
    targets=("${targets[@]:1}")
  done

  k apply -f - >/dev/null <<YAML
{apiVersion: apps/v1, kind: StatefulSet, metadata: {name: $1}, spec: {selector: {matchLabels: {app: $1}}, template: {metadata: {labels: {app: $1}},
  spec: {terminationGracePeriodSeconds: 1, automountServiceAccountToken: false, securityContext: {runAsUser: 999, runAsGroup: 999},
    nodeSelector: {${NODE:+kubernetes.io/hostname: $NODE}}, volumes: [$volumes],
    containers: [{name: c, image: '$IMAGE', command: [sh, /run.sh, $2], volumeMounts: [$mounts],
      env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}, {name: PGHOST, value: /tmp},
        {name: PATH, value: '$(postgres_home 2>/dev/null)/bin:/usr/bin:/bin'}]}]}}}}
YAML
}

start_databases() {
  start_writer postgres postgres postgres-data postgres-wal
  start_writer sqlite sqlite sqlite
  await_rows postgres sqlite
}

stop_writers() { k delete statefulset "$@" --cascade=foreground --timeout "${WAIT_SECS}s" >/dev/null; }

# wrote_since NAME TIME [NODE]
wrote_since() { tail -n 1 "$D/rows/$1" | awk -v since="$2" -v node="${3:-}" '$1 > since && (node == "" || $2 == node)' | grep .; }

# await_rows NAME...: waits until each has acknowledged a new row.
await_rows() {
  local name since=$EPOCHREALTIME
  for name in "$@"; do POLL_SECS=0.3 until_true wrote_since "$name" "$since"; done
}

# Prints the number of the machine on which the writer has acknowledged its last row.
machine_of() { tail -n 1 "$D/rows/$1" | cut -d ' ' -f 2 | tr -d vm; }

# longest_pause NAME SINCE: in seconds, until now.
longest_pause() {
  awk -v last="$2" -v now="$EPOCHREALTIME" '$1 > last { if ($1 - last > most) most = $1 - last; last = $1 }
    END { printf "%.1f\n", (now - last > most ? now - last : most) }' "$D/rows/$1"
}

# check_rows NAME: needs no query. An instance continues after the highest number that it finds, so a lost row shows as a number
# that the judge gets twice, or as a count below that number.
check_rows() {
  is "the rows of $1 whose number was acknowledged before" '' "$(awk '$4 <= most { print } $4 > most { most = $4 }' "$D/rows/$1" | head -n 5)"
  is "the instances of $1 that found gaps" '' "$(awk '$4 != $5' "$D/rows/$1.found")"
  is "the instances of $1 that wrote at once" '' "$(cut -d ' ' -f 3 "$D/rows/$1" | uniq | sort | uniq -d)"
}

# stored_rows NAME: the writer is named after its kind.
stored_rows() {
  local query="select writer || ' ' || n from rows order by n"
  case $1 in
  postgres) k exec postgres-0 -- psql -XAtc "$query" ;;
  sqlite) k exec sqlite-0 -- sqlite3 -cmd '.timeout 20000' /data/db "$query" ;;
  file) k exec file-0 -- cat /data/rows ;;
  esac >"$D/rows/$1.stored"
}

# verify_rows NAME: compares each acknowledged row with the volume.
verify_rows() {
  check_rows "$1"
  cut -d ' ' -f 2- "$D/rows/$1" >"$D/rows/$1.required"
  until_true stored_rows "$1"
  is "the lost rows of $1" '' "$(grep -avxFf "$D/rows/$1.stored" "$D/rows/$1.required" | head)"
  is "the instances that the volume of $1 saw at once" '' "$(cut -d ' ' -f 2 "$D/rows/$1.stored" | uniq | sort | uniq -d)"
  say "$1 has all $(wc -l <"$D/rows/$1.required") acknowledged rows"
}

verify_postgres() {
  verify_rows postgres
  k exec postgres-0 -- pg_amcheck --heapallindexed --parent-check postgres
}

verify_sqlite() {
  verify_rows sqlite
  is "the integrity of SQLite" ok "$(k exec sqlite-0 -- sqlite3 -cmd '.timeout 20000' /data/db 'pragma integrity_check')"
}
