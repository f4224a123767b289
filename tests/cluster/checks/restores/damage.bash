# Sourced by the checks of damaged repositories, after backups.bash. They use the claim "data". SKIFF_RESTIC names another restic.
[ -z "${SKIFF_RESTIC:-}" ] || ln -s "$SKIFF_RESTIC" $D/bin/restic

# first_backup: makes the claim and backs it up.
first_backup() {
  filled data n1 first; data=$(directory_of data); mkdir $data/folder; head -c 2M /dev/urandom >$data/folder/large
  backup data first; repository=$(repository_of first); files=$STORE/volumes/$repository
}
flip() { python3 -c 'import sys; f = open(sys.argv[1], "r+b"); f.seek(20); b = f.read(1)[0]; f.seek(20); f.write(bytes([b ^ 1]))' $1 || broken "cannot damage $1"; }
# rot FILE: as a bad disk does it, which leaves the time of the file alone.
rot() { touch -r $1 $D/time; flip $1; touch -r $D/time $1; }
latest() { find $files/$1 -type f -printf '%T@ %p\n' | sort -n | tail -n 1 | cut -d ' ' -f 2; }   # latest FOLDER
data_pack() { find $files/data -type f -size +400k | head -n 1; }
tree_pack() { find $files/data -type f -size -20k -printf '%T@ %s %p\n' | sort -n | awk '$2 > 500 { last = $3 } END { print last }'; }
repository_error() { k get $(volume_of data) -o json | jq -r '.metadata.annotations["volume.skiff.io/backup-state"] | fromjson | .repositoryError'; }

# is_whole WHAT BACKUP: skiff has no complaint left, and stock restic agrees without a cache.
is_whole() {
  await "the end of the repair after $1" '[ -z "$(repository_error)" ]'
  # A scheduled check may have the lock.
  rm -rf $RESTIC_CACHE_DIR $D/out; must stock $repository restore --no-lock $(field volumebackup/$2 .status.snapshotId) --target $D/out
  is "differences after $1" "" "$(diff -r $data $D/out/data 2>&1)"
  is "restic check after $1" succeeds "$(outcome stock $repository check --quiet --no-lock --read-data)"
}
# survives NAME CODE: the first backup after the damage completes, and is whole.
survives() {
  [ -z "${CASES:-}" ] || [[ " $CASES " = *" $1 "* ]] || return 0
  echo "$1 (at $SECONDS s)"; eval "$2" || broken "$2 fails"
  backup data $1; is_whole $1 $1
}
