#!/usr/bin/env bash
# Cargo starts programs through this script. It isolates the tests that start skiff, so that plain `cargo test` is safe too.
case ${LAB_ISOLATED:+isolated}:${1##*/}:${2:-} in
*:--list) ;;
:api-* | :e2e-* | :node-* | :power-*) exec "$(dirname "$0")/isolate" "$@" ;;
esac
exec "$@"
