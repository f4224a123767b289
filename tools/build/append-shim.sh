#!/bin/sh
# append-shim.sh BINARY SHIM OUTPUT - writes skiff's executable with its shim appended. docs/development/design/host.md describes the format.
set -eu
[ $# = 3 ] || { sed -n '2s/^# //p' "$0" >&2; exit 2; }

checksum=$(sha256sum <"$2")
mkdir -p "$(dirname -- "$3")"
# The former output may be running, and a full disk must not leave half of a file under its name.
trap 'rm -f "$3.new"' EXIT
{
    cat "$1"
    printf '\nskiff-shim-1 %.64s %020d\n' "$checksum" "$(wc -c <"$2")"
    cat "$2"
} >"$3.new"
chmod 0755 "$3.new"
mv "$3.new" "$3"
