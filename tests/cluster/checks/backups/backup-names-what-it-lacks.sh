#!/usr/bin/env bash
# A backup names what it cannot hold. A restore that does not fit, or whose files change before they are verified, gets no name.
. "$CHECKS/lib.sh"
. "$here/backups.bash"
disk=$D/1/storage
trap 'umount -l $disk; clean_up' EXIT
mkdir -p $disk; truncate -s 256M $D/disk.img; mkfs.ext4 -q $D/disk.img && mount -o loop $D/disk.img $disk || broken "cannot mount"
fallocate -l 150M $disk/ballast
site 1; filled data n1 note; dir=$(directory_of data)
message() { field volumebackup/$1 .status.message; }
backup data plain
is "the warning of a plain volume" "" "$(message plain)"

mkdir $dir/mounted $D/foreign; echo foreign >$D/foreign/file
nsenter -t $(pid) -m mount --bind $D/foreign $dir/mounted || broken "cannot mount"
setfattr -n trusted.a -v 1 $dir/note; setfattr -n user.a -v 1 $dir/note; setfattr -n security.a -v 1 $dir/note
setfacl -d -m u:7:rx $dir; truncate -s 100M $dir/image
mknod $dir/null c 1 3; mkfifo $dir/pipe; ln -s missing $dir/link
user app data 'while :; do date >>/data/log; usleep 100000; done'; running pod/app; backup data odd; unpack odd
is "the mount" '.*lacks what is mounted.*"mounted".*' "$(message odd)"
is "the attribute" '.*trusted.*"note".*' "$(message odd)"
is "the label" '.*leaves out attributes in security.*' "$(message odd)"
setfattr -x trusted.a $dir/note
is "other differences" "" "$(rsync -niaHAXc --delete --exclude /log --exclude /mounted $dir/ $D/out/data/ 2>&1)"
is "files of the mount" "" "$(ls $D/out/data/mounted)"

claim copy n1 "$(from_backup odd)"
if "${SKIFF_RESTIC:-restic}" version | grep -q '^restic 0.14'; then
  is "the holes" '.*100 MiB of holes.*"image"' "$(message odd)"
  is "a restore without room for them" succeeds "$(outcome within 60 'warnings | grep "the files need 101 MiB"')"
else
  is "a restore that keeps the holes" note "$(first_sight copy note)"
fi
k delete pvc copy --wait=false >/dev/null

# restic reports no error while it writes the file.
filled other n1 note; echo content >$(directory_of other)/victim; backup other other
background 1 python3 $here/damage.py $disk victim; within 30 grep -q 'on guard' $D/background.log || broken "$(tail -n 1 $D/background.log)"
is "a restore to a disk that damages a file" '.*Unexpected content.*|.*unexpected content.*' "$(volume restore other --backup other --yes 2>&1 | xargs -0 | tr '\n' ' ')"
is "the old data" note "$(cat $(directory_of other)/note)"
tally
