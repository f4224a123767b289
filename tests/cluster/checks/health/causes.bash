# The faults that components publish, as `skiff status` shows them. Sourced after lib.sh.

# causes HOST: prints "no-status" if the command gives no answer, so that a dead skiff does not look healthy.
causes() {
  on $1 skiff status --data-dir $D/$1 -o json >$D/status.json
  jq -e .problems $D/status.json >/dev/null || echo no-status
  # The machine that runs the checks may have a full disk of its own.
  jq -r '.problems[].cause // empty' $D/status.json | grep -vx DiskAlmostFull | sort -u | xargs
}
# shows HOST SECONDS CASE [CAUSE...]: waits until the status has exactly these causes.
shows() {
  local expected; expected=$(printf '%s\n' "${@:4}" | sort | xargs)
  LAB_POLL_SECS=3 within $2 "[ \"\$(causes $1)\" = '$expected' ]"
  is "$3" "$expected" "$(causes $1)"
  jq -r --arg at "${SECONDS}s" '.problems[] | select(.cause > "") | "\($at) \(.cause): \(.message)"' $D/status.json
}
read_only() { local path; for path; do mount -o bind,ro $path $path || broken "cannot mount $path"; done; }   # umount ends it
