# Sourced by the trials: a lab as for a check, and PostgreSQL and SQLite under writes.
. "$(dirname "$0")/trial.bash"

DATABASES=(postgres sqlite)
PG=$(find /usr/lib/postgresql -mindepth 1 -maxdepth 1 | sort -V | tail -n 1)
[ -x "$PG/bin/postgres" ] && command -v sqlite3 >/dev/null || broken "install postgresql and sqlite3"

make_image() {
  echo 'postgres:x:999:999::/tmp:/bin/sh' >$D/passwd
  mkimage databases:lab $D/databases.tar $D/passwd=/etc/passwd $(command -v sqlite3) /usr/share/postgresql/${PG##*/} \
    $PG/bin/{postgres,initdb,psql,pg_amcheck} $PG/lib/{plpgsql,dict_snowball,amcheck}.so >/dev/null || broken "no image"
}

# start_databases NODE: each commits rows "INSTANCE NUMBER", and then acknowledges them in the ledger.
# With FROM_BACKUPS, each starts from the backup of its name.
start_databases() {
  local user='securityContext: {runAsUser: 999, runAsGroup: 999}' name
  local table='create table if not exists rows (id text primary key)'
  local loop='read me </proc/sys/kernel/random/uuid; n=0
    while n=$((n + 1)); do sql "insert into rows values ('"'\$me \$n'"')" && echo $me $n >>/ledger/${HOSTNAME%-0}; sleep 0.2; done'
  for name in "${DATABASES[@]}"; do claim $name $1 "${FROM_BACKUPS:+$(from_backup $name)}"; done

  # The server is process 1, so that it gets the signal to stop. Its PID file then names itself, which it accepts after a crash.
  stateful postgres databases:lab "export PATH=$PG/bin:\$PATH PGHOST=/tmp
    [ -d /data/pg ] || { rm -rf /data/new; initdb --no-locale --wal-segsize 1 /data/new && mv /data/new /data/pg; } || exit
    sql() { psql -qc \"\$1\"; }
    (until sql '$table; create extension if not exists amcheck'; do sleep 1; done; $loop) &
    exec postgres -D /data/pg -k /tmp -c listen_addresses= -c shared_buffers=4MB -c jit=off" "$user"
  stateful sqlite databases:lab "sql() { sqlite3 -cmd '.timeout 20000' /data/db \"pragma synchronous = full; \$1\"; }
    sql 'pragma journal_mode = wal; $table' || exit; $loop" "$user"
  for name in "${DATABASES[@]}"; do writes $name ${START_SECS:-300}; done
}

query() {   # query DATABASE SQL
  case $1 in
  postgres) k exec postgres-0 -- $PG/bin/psql -h /tmp -Atc "$2" ;;
  sqlite) k exec sqlite-0 -- sqlite3 -cmd '.timeout 20000' /data/db "$2" ;;
  esac
}
integrity() {
  case $1 in
  postgres) k exec postgres-0 -- $PG/bin/pg_amcheck -h /tmp --heapallindexed --parent-check --relation 'public.*' postgres && echo ok ;;
  sqlite) query sqlite 'pragma integrity_check' ;;
  esac
}
# verify WHEN DATABASE: it has all marked rows, and is intact.
verify() {
  await "an answer of $2" "query $2 'select id from rows' >$D/rows" "${ANSWER_SECS:-120}"
  is "$1: rows that $2 has lost" 0 "$(missing $D/$2.marked $D/rows)"
  is "$1: the integrity of $2" ok "$(integrity $2 2>&1)"
  say "$1: $2 has $(wc -l <$D/rows) rows; $(wc -l <$D/$2.marked) were required"
}
