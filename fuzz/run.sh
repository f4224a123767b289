#!/usr/bin/env bash
# run.sh [SECONDS] [TARGET…] - fuzzes each target for SECONDS (default 60), one at a time. Needs a C++ compiler.
# Findings go to fuzz/artifacts/TARGET. The corpus in fuzz/corpus is not committed.
set -uo pipefail
cd "$(dirname "$0")" || exit
seconds=${1:-60}; shift || true
targets=${*:-$(sed -n 's/^name = "\(.*\)"/\1/p' Cargo.toml | tail -n +2)}

# An explicit target keeps the instrumentation out of build scripts.
host=$(rustc -vV | sed -n 's/^host: //p')
coverage=$(printf -- '-C llvm-args=-sanitizer-coverage-%s ' level=4 inline-8bit-counters pc-table trace-compares)
RUSTFLAGS="-C passes=sancov-module $coverage" \
    cargo build --quiet --profile fuzz --features libfuzzer --locked --target "$host" --target-dir target || exit

# The stack of skiff's threads.
ulimit -s 2048
failed=0
for target in $targets; do
    mkdir -p "corpus/$target" "artifacts/$target"
    echo "== $target"
    "target/$host/fuzz/$target" "corpus/$target" "seeds/$target" -artifact_prefix="artifacts/$target/" \
        -max_total_time="$seconds" -timeout=10 -rss_limit_mb=1024 -malloc_limit_mb=256 -max_len=16384 \
        -print_final_stats=1 2>&1 | tail -n 12 || failed=1
done
exit $failed
