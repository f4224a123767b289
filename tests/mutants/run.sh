#!/usr/bin/env bash
# run.sh [FILE]... - changes the code of the files in files.txt, one operator or function at a time, and runs their tests.
#
# It fails if a mutant survives that equivalent.txt does not explain. It needs root, cargo-mutants and bubblewrap.
# The mutants are written into this checkout, so do not edit or commit meanwhile. Their logs are in target/mutants.
set -uo pipefail
cd "$(dirname "$0")/../.." || exit

platform=$(rustc --print host-tuple | tr 'a-z-' 'A-Z_')
export "CARGO_TARGET_${platform}_RUNNER=$PWD/tests/mutants/confine.sh" CARGO_INCREMENTAL=1

without_comments() { grep -vE '^(#|$)' "$1"; }

# Prints the survivors in the folder $1 that have no explanation. Their positions are left out, since any edit changes those.
# A timeout counts as a survivor, because it may come from a busy machine.
unexplained() {
  comm -23 <(sed -E 's/:[0-9]+:[0-9]+:/:/' "$1"/{missed,timeout}.txt | sort) <(without_comments tests/mutants/equivalent.txt | sort)
}

for file in "$@"; do
  grep -qxF "$file" <(cut -d ' ' -f 1 tests/mutants/files.txt) || { echo "tests/mutants/files.txt does not list $file" >&2; exit 2; }
done

status=0
while read -ra row; do
  file=${row[0]}
  [[ $# = 0 || " $* " = *" $file "* ]] || continue
  output=target/mutants/${file//\//_}
  mkdir -p "$output"

  crate=$(sed -n '1,/^name = /s/^name = "\(.*\)"/\1/p' "$(cut -d/ -f1-3 <<<"$file")/Cargo.toml")
  cargo mutants --package "$crate" --file "$file" --in-place --no-shuffle --output "$output" --cargo-arg=--lib \
    --minimum-test-timeout 30 -- -- "${row[@]:1}" </dev/null
  # 2 means survivors, and 3 timeouts.
  [[ $? = [023] && -s $output/mutants.out/caught.txt ]] || { echo "no mutant of $file was judged" >&2; status=1; continue; }
  if unexplained "$output/mutants.out" | grep .; then status=1; fi
done < <(without_comments tests/mutants/files.txt)
exit $status
