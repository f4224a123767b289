# crun refuses hybrid cgroups, so the check's mount namespace gets the plain layout of v1.
hide_cgroup_v2() {
  [ -e /sys/fs/cgroup/unified/cgroup.controllers ] || return 0
  local h
  mkdir $D/cgroup; mount -t tmpfs -o mode=755 cgroup $D/cgroup || broken "cannot mount"
  for h in /sys/fs/cgroup/*; do
    if [ -L $h ]; then cp -P $h $D/cgroup/; elif [ -e $h/tasks ]; then mkdir $D/cgroup/${h##*/}; mount --bind $h $D/cgroup/${h##*/}; fi
  done
  umount -l /sys/fs/cgroup && mount --move $D/cgroup /sys/fs/cgroup || broken "cannot hide cgroup v2"
}

# Gives all nodes skiff's shim: the one that SKIFF_RUNTIME_SHIM names, or else the unoptimized build.
use_own_shim() {
  local target=${CARGO_TARGET_DIR:-$CHECKS/../../../target}
  SKIFF_RUNTIME_SHIM=$(realpath -e "${SKIFF_RUNTIME_SHIM:-$target/shim/debug/containerd-shim-runc-v2}") || broken "no shim; tests/run.sh shim builds it"
  export SKIFF_RUNTIME_SHIM
}
