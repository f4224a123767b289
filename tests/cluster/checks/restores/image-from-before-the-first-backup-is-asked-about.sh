#!/usr/bin/env bash
# The snapshot knows of no backup of a volume, whose directory is older than its first one. `skiff restore` asks, and the directory is not
# moved to another node before the answer. A volume that never had a backup raises no question.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
site 2
filled young n1 monday; filled never n1 same
directory=$(directory_of young); cp -a $directory $D/image
must on 1 skiff snapshot save --name last --kubeconfig $D/kc
echo friday >$directory/note; backup young friday

power_off 1; rm -r $directory; cp -a $D/image $directory; mv $D/1/storage $D/disk
lab hosts $L 1; rm -rf "${D:?}/1"; mkdir $D/1; mv $D/disk $D/1/storage
restore() { on 1 timeout $((100 * SLOWDOWN)) skiff restore --data-dir $D/1 --node-name n1 "$@" 2>&1; }
must restore --step snapshot --snapshot "$(basename $STORE/last-*)" --token $TOKEN "${DESTINATION[@]}"
lab start $L 1

said=$(restore --step volumes --kubeconfig $D/kc)
is "the question" '.*may be older than the backup friday.*' "$said"
is "failures" 1 "$(grep -c ': failed: ' <<<"$said")"
lab stop $L 2; lab start $L 2; await "the agent" 'k get --raw /api/v1/nodes/n2/proxy/healthz'
is "a move" '.*skiff restore --step volumes.*status 1' "$(volume move young --to n2 2>&1; echo "status $?")"

must restore --step volumes --keep-directories --kubeconfig $D/kc
must volume move young --to n2
is "the directory that the user has kept" monday "$(cat $(directory_of young)/note)"
tally
