#!/usr/bin/env bash
# A clone and a move keep extended attributes, ACLs and file capabilities.
. "$CHECKS/lib.sh"
. "$here/trees.bash"
attributes() { python3 -c 'import os, sys; print(*sorted(name for name in os.listxattr(sys.argv[1]) if name != "security.selinux"))' "$1/file"; }
up 2; separate_storage
filled data n1 note
python3 - $(directory_of data)/file <<'PY' || broken "this file system has no extended attributes"
import os, struct, sys
path, nobody = sys.argv[1], 0xFFFFFFFF
open(path, "w").write("content")
os.setxattr(path, "user.metadata", b"precious")
os.setxattr(path, "security.capability", struct.pack("<5I", 0x02000001, 1 << 10, 0, 0, 0))
# The user 1234 may read it, and the owning group may not.
entries = [(1, 6, nobody), (2, 4, 1234), (4, 0, nobody), (16, 4, nobody), (32, 0, nobody)]
os.setxattr(path, "system.posix_acl_access", struct.pack("<I", 2) + b"".join(struct.pack("<HHI", *entry) for entry in entries))
PY
all=$(attributes $(directory_of data))

claim clone n1 "$(clone_of data)"; bound clone
is "the attributes in a clone" "$all" "$(attributes $(directory_of clone))"
must volume move data --to n2
is "the attributes after a move" "$all" "$(attributes $(directory_of data))"
tally
