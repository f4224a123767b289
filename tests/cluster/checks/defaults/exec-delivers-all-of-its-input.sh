#!/usr/bin/env bash
# `kubectl exec -i POD -- sh -c 'cat >FILE' <DUMP` stores the whole dump. Such a command closes its standard output before it has read its input.
# This needs skiff's shim, which SKIFF_RUNTIME_SHIM names in place of the unoptimized build.
. "$CHECKS/lib.sh"
export SKIFF_RUNTIME_SHIM=${SKIFF_RUNTIME_SHIM:-${CARGO_TARGET_DIR:-$CHECKS/../../../target}/shim/debug/containerd-shim-runc-v2}
[ -x "$SKIFF_RUNTIME_SHIM" ] || skipped "skiff's shim is not built"
up 1; pod shell; running pod/shell
head -c 20000000 /dev/urandom >$D/dump
stored() { k exec -i shell -- sh -c "$1" <$D/dump >/dev/null 2>&1; echo "exit $?, $(k exec shell -- sh -c 'wc -c </tmp/dump; rm /tmp/dump') bytes"; }

is "the shell stays, with its output open" 'exit 0, 20000000 bytes' "$(stored 'cat >/tmp/dump; true')"
is "the shell becomes cat" 'exit 0, 20000000 bytes' "$(stored 'cat >/tmp/dump')"
is "the command closes its standard error" 'exit 0, 20000000 bytes' "$(stored 'exec 2>/dev/null; cat >/tmp/dump; true')"
tally
