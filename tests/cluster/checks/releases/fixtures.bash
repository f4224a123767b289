# What the checks of recorded data share with tests/compat/record.sh. Source it right after lib.sh.
COMPAT=$(realpath "$CHECKS/../../compat")
[ -z "${CHECK_OWNS_MACHINE:-}" ] || skipped "recorded data needs the private /var/lib and host name of an isolation"
# The default tests run these checks, and have only Debian's kubectl, which is too old for lib.sh.
ln -s "$SKIFF_BIN" $D/bin/kubectl; export KUBECTL=$D/bin/kubectl

# for_each_release FILE: runs this check once for each release that has the file, with $RECORDED as that release's folder.
for_each_release() {
  local file saw releases=()
  [ -z "${RECORDED:-}" ] || return 0

  for file in "$COMPAT"/*/"$1"; do
    [ -e "$file" ] || broken "no release has $1"
    releases+=("$(basename "${file%/*}")")
    saw=$(RECORDED=${file%/*} "$0" 2>&1)
    result=$?
    echo "$saw"
    [ $result = 0 ] || { echo "${releases[-1]}: ${saw##*$'\n'}"; exit; }
  done
  right "the data of ${releases[*]} opens"
}

# Recorded data names its directories and its machine. So the lab that records it and the lab that opens it have the same, on every machine.
use_fixed_lab() {
  local file
  export TMPDIR=/var/lib
  L=recorded
  D=$TMPDIR/lab-$L
  mkdir $D && hostname recorded || broken

  echo 0123456789abcdef0123456789abcdef >$D/machine-id
  for file in /sys/class/dmi/id/product_uuid /proc/device-tree/serial-number /etc/machine-id; do
    [ ! -e $file ] || mount --bind $D/machine-id $file || broken "cannot cover $file"
  done
}

unpack_recorded() { tar -C $2 --numeric-owner -xpJf "$RECORDED/$1" || broken "cannot unpack $1"; }   # unpack_recorded FILE DIRECTORY

# The recorded cluster: the servers n1 to n3 without nodes, and the agent n4. All of them start as they did when they were recorded.
start_member() {
  local join=(--server "$API")
  [ $1 != 1 ] || join=()
  lab start $L $1 server "${join[@]}" --token $TOKEN --agent-token $AGENT_TOKEN --write-kubeconfig $D/kc$1 \
    --disable-agent --secrets-encryption --default-local-storage-path $D/storage
}
start_agent() { lab start $L 4 agent --server $API --token $AGENT_TOKEN; }
at() { LAB_KUBECONFIG=$D/kc$1 on $1 $KUBECTL --cache-dir $D/cache --request-timeout 20s "${@:2}"; }   # at HOST kubectl-arguments
voters() { on $1 skiff member list --kubeconfig $D/kc$1 | awk '/voter|leader/ { print $1 }' | sort | xargs; }      # voters HOST
# objects_at HOST: the objects with the label "recorded", without what a running cluster changes.
objects_at() {
  at $1 get configmaps,secrets,services,persistentvolumeclaims,deployments,widgets -l recorded -o json |
    jq -S '[.items[] | {kind, name: .metadata.name, uid: .metadata.uid, data, spec}]'
}
page() { on 4 curl -sf -m 5 "$1" | xargs; }   # page ADDRESS, as the agent's host gets it

# fill DIRECTORY: the content of the recorded volume backup, with every kind of file.
fill() (
  cd $1 && mkdir -p deep/er && echo newest >note && seq 5000 >'deep/er/a b' && ln 'deep/er/a b' twin && ln -s note link && mkfifo pipe &&
    chown 1234:5678 twin && chmod 4750 twin && python3 -c 'import os; os.setxattr("note", "user.origin", b"release")' &&
    chmod 777 . && find . -exec touch -h -d @1700000000 {} +
)
