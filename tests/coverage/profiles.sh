# shellcheck shell=bash
# Makes Cargo build programs that count what they run. tests/run.sh sources this file at the top of the repository.

# In memory, since tests fill and stall disks.
profiles=/dev/shm/skiff-coverage
# shellcheck disable=SC2034 # tests/run.sh uses it.
llvm_version=$(rustc --version --verbose | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')

instrument_builds() {
  export CARGO_TARGET_DIR=$PWD/target/coverage CARGO_INCREMENTAL=0
  export RUSTC_WORKSPACE_WRAPPER=$PWD/tests/coverage/rustc.sh SKIFF_COVERAGE_OBJECT=$CARGO_TARGET_DIR/profile-name.o
  rm -rf "$profiles" && mkdir -p "$CARGO_TARGET_DIR" && mkdir -m 777 "$profiles" || return
  # The report reads all programs in these folders. One from an earlier run would have other line numbers.
  find "$CARGO_TARGET_DIR" -path '*/debug/build/skiff*/out/*' -type f -executable ! -name '*.*' -delete

  # The file's name is linked in, because skiff starts its children with an empty environment. With %m, all processes of a
  # program share one file. With %c they map it and count in place, so that nothing is lost when a process is killed.
  echo "const char __wrap___llvm_profile_filename[] = \"$profiles/%m%c.profraw\";" | cc -x c -c -fPIC -o "$SKIFF_COVERAGE_OBJECT" -
}

# Tests also start the program $1 as other users, who must be able to write to its file.
share_profile() { "$1" --version >/dev/null && chmod 666 "$profiles"/*.profraw; }
