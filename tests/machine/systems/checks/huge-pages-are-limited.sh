#!/usr/bin/env bash
# The node offers the machine's huge pages. A pod gets them as an emptyDir, and no more than its limit.
. "$CHECKS/lib.sh"
pages=$(sysctl -n vm.nr_hugepages)
trap 'sysctl -q vm.nr_hugepages=$pages; clean_up' EXIT
sysctl -q vm.nr_hugepages=8; [ "$(sysctl -n vm.nr_hugepages)" = 8 ] || broken "the kernel has no huge pages"
up
is "the node's capacity" 16Mi "$(field node/n1 .status.capacity.hugepages-2Mi)"

pod p '' 'volumes: [{name: h, emptyDir: {medium: HugePages}}]' \
  'volumeMounts: [{name: h, mountPath: /h}], resources: {limits: {hugepages-2Mi: 4Mi, memory: 32Mi}}'; running pod/p
allocate() { k exec p -- fallocate -l $1 /h/file >/dev/null 2>&1 && echo fits || echo refused; }
is "the file system" 'hugetlbfs .*pagesize=2M.*' "$(k exec p -- awk '$2 == "/h" { print $3, $4 }' /proc/mounts)"
is "within and beyond the limit" "fits refused" "$(allocate $((4 << 20))) $(allocate $((8 << 20)))"

k delete pod p >/dev/null
is "the pages are free again" yes "$(works 'grep -x "HugePages_Free: *8" /proc/meminfo')"
tally
