#!/bin/sh
# shellcheck shell=busybox
# run.sh KIND - the process of a writer's pod. It commits three rows a second, and tells the judge of each after its commit.
#
# The rows of a volume are numbered without gaps. Each session is a new instance, which first reports the count and the highest
# number of the rows that it finds. A row costs at most one new process, because the processor is emulated.
NAME=$(hostname | sed "s/-0$//")

# shellcheck disable=SC3045 # BusyBox has it, and it saves a process
pause() { read -rt 0.3 _ <>/tmp/silence || true; }

postgres_session() {
  psql -XqAt -v ON_ERROR_STOP=1 <<SQL
select '$NAME.found $1 ' || count(*) || ' ' || coalesce(max(n), 0) from rows;
insert into rows select coalesce(max(n), 0) + 1, '$1' from rows returning '$NAME $1 ' || n \\watch 0.3
SQL
}

sqlite_session() {
  {
    echo '.timeout 20000'
    echo 'pragma synchronous = full; create table if not exists rows (n integer primary key, writer text);'
    # This pragma prints its result, which is not for the judge.
    printf '%s\n' '.once /dev/null' 'pragma journal_mode = wal;'
    echo "select '$NAME.found $1 ' || count(*) || ' ' || coalesce(max(n), 0) from rows;"
    while printf '%s\n' "insert into rows (writer) values ('$1');" "select '$NAME $1 ' || last_insert_rowid();"; do pause; done
  } | sqlite3 -bail /data/db
}

file_session() {
  touch /data/rows && sync /data || return
  n=$(tail -n 1 /data/rows | cut -d ' ' -f 3)
  echo "$NAME.found $1 $(wc -l </data/rows) ${n:=0}"
  while n=$((n + 1)) && echo "$1 $n" >>/data/rows && sync /data/rows && echo "$NAME $1 $n"; do pause; done
}

# It has no volume, and only shows when its pod runs.
stateless_session() { while echo "$NAME $1 0"; do pause; done; }

sessions() {
  while read -r instance </proc/sys/kernel/random/uuid; do
    "$1_session" "$NODE $instance" | nc 10.77.0.254 8000
    sleep 1
  done
}

# The write-ahead log gets the second volume, if the pod has one.
seed_postgres() {
  rm -rf /data/new && mkdir -m 700 /data/new && tar -xf /seed.tar -C /data/new || return
  if [ -d /wal ]; then
    rm -rf /wal/pg && mv /data/new/pg_wal /wal/pg && ln -s /wal/pg /data/new/pg_wal && sync -f /wal || return
  fi
  sync -f /data && mv /data/new /data/pg && sync /data
}

rm -f /tmp/silence
mkfifo /tmp/silence
case $1 in
postgres | bench)
  [ -d /data/pg ] || seed_postgres || exit
  rm -f /data/pg/postmaster.pid
  [ "$1" = bench ] || sessions postgres &
  exec postgres -D /data/pg
  ;;
*) sessions "$1" ;;
esac
