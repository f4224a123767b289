# Sourced by the checks of copies, after lib.sh. They need loop devices, rsync, and the mkfs of ext4, XFS and Btrfs.
. "$CHECKS/disks/snapshots.bash"
. "$CHECKS/backups/backups.bash"
command -v rsync >/dev/null || broken "rsync is not installed"

# disk_at DIRECTORY TYPE SIZE [OPTIONS OF MKFS]: a file system of its own. It ends with the check's mount namespace.
disk_at() {
  local image; image=$(mktemp $D/disk.XXXX); mkdir -p $1; truncate -s $3 $image
  # A small ext4 would get blocks of 1 KiB, and as little room for the attributes of a file.
  [ $2 != ext4 ] || set -- "$@" -b 4096
  mkfs.$2 -q "${@:4}" $image >/dev/null && mount -o loop $image $1 || broken "cannot make a disk with $2"
}
free_kib() { sync -f $1; df -k --output=avail $1 | tail -n 1; }
# leave_free DIRECTORY KIB: fills its disk up to that.
leave_free() { fallocate -l $(($(free_kib $1) - $2))K $1/ballast || broken "cannot fill $1"; }
bound() { await "the volume of $1" "[ \"\$(field pvc/$1 .status.phase)\" = Bound ]"; }
clone_of() { echo "dataSource: {kind: PersistentVolumeClaim, name: $1}"; }

# differences EXPECTED FOUND [NAME TO IGNORE]: prints "none", or the first few. rsync cannot read the path below "long".
differences() {
  local ignored=${3:-no such name} found
  found=$(
    rsync -naHAXc -i --delete --numeric-ids --modify-window=-1 --exclude /long --exclude "$ignored" \
      --filter '-x system.*' --filter '-x trusted.SGI_ACL_*' --filter '-x security.selinux' $1/ $2/ 2>&1
    diff -a <(inventory $1 "$ignored") <(inventory $2 "$ignored")
  )
  [ -z "$found" ] && echo none || head -n 6 <<<"$found" | cut -c1-200
}
inventory() (
  cd $1 || exit
  find . ! -name "$2" \( -type d -printf '%y %m %U:%G %T@ %p\0' -o -printf '%y %m %U:%G %T@ %n %s %p %l\0' \) | LC_ALL=C sort -z | tr '\0' '\n'
  [ ! -d long ] || find long -type f -execdir sha256sum {} +
)

# The nodes n1, n2 and n3 get these file systems. SEED selects the trees.
types=('' ext4 xfs btrfs); seed=${SEED:-1}
three_disks() { local n; for n in 1 2 3; do disk_at $D/$n/storage ${types[n]} 320M; done; }
# A copy leaves 5 % of such a disk free.
# shellcheck disable=SC2034 # The checks use it.
RESERVED_KIB=$((320 * 1024 / 20))
# tree NAME NUMBER-OF-NODE [WHAT TO LEAVE OUT]: a claim with a tree, and the same tree in $D/NAME.
tree() {
  claim $1 n$2; bound $1; mkdir $D/$1
  python3 $CHECKS/copies/tree.py $seed$2 $D/$1 "${@:3}" && python3 $CHECKS/copies/tree.py $seed$2 $(directory_of $1) "${@:3}" || broken "cannot generate a tree"
  [ "$(differences $D/$1 $(directory_of $1))" = none ] || broken "one seed gives two trees: $(differences $D/$1 $(directory_of $1))"
}
