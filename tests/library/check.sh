#!/usr/bin/env bash
# Fails if a program for a released library would no longer compile, or if the root crate exports a path that no release has.
#
#   tests/library/check.sh                 checks this tree against every COMMIT.rs.xz in this folder
#   tests/library/check.sh record COMMIT   generates COMMIT.rs.xz from this tree, once for each release
set -euo pipefail
cd "$(dirname "$0")/../.."

# With the features and flags of the lint in tests/run.sh, cargo only lists what that has compiled.
# A test among the targets turns on the feature `testing` of the crates.
messages=$(cargo clippy --workspace --quiet --lib --test tidy --features sim,skiff-fuzz/targets \
  --message-format json-render-diagnostics -- -D warnings)
python3 -B tests/library/main.py features "$@" <<<"$messages"

# Users get the library without these features, so no released item may move behind one.
messages=$(cargo check --quiet --lib --message-format json-render-diagnostics)
python3 -B tests/library/main.py plain "$@" <<<"$messages"
