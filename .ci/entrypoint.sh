#!/bin/sh
# Process 1 of the container image: prepares what an init system would, and runs skiff with the arguments.
set -eu

case ${1:-} in
server | agent) ;;
*) exec skiff "$@" ;;
esac

# Without privileges these steps fail. A server with --disable-agent needs none of them, and a node says what it lacks.
prepare() {
    # containerd copies it into each pod. Docker provides one, but ctr does not.
    [ -e /etc/hosts ] || printf '127.0.0.1 localhost\n::1 localhost\n' >/etc/hosts
    # After a restart of the container, sockets and process IDs in it are stale.
    mount -t tmpfs -o mode=0755 tmpfs /run
    # For volumes with mountPropagation.
    mount --make-rshared /

    # In cgroup v2 only the machine's root may both have processes and pass controllers on. A container's root is not that.
    if [ -f /sys/fs/cgroup/cgroup.type ]; then
        mkdir -p /sys/fs/cgroup/init
        # An early `docker exec` lands in the root too. Once a controller is passed on, later ones join `init`.
        for _ in 1 2 3 4 5; do
            while read -r pid; do echo "$pid" >/sys/fs/cgroup/init/cgroup.procs; done </sys/fs/cgroup/cgroup.procs
            sed 's/[a-z_]\{1,\}/+&/g' /sys/fs/cgroup/cgroup.controllers >/sys/fs/cgroup/cgroup.subtree_control && break
        done
    fi
}
prepare 2>/dev/null || true

# The shell stays, to reap the orphans that containerd's shims become.
skiff "$@" &
skiff=$!
trap 'kill -TERM "$skiff"' TERM INT

# A trapped signal ends `wait` before skiff has ended.
while :; do
    wait "$skiff" && exit 0 || status=$?
    kill -0 "$skiff" 2>/dev/null || exit "$status"
done
