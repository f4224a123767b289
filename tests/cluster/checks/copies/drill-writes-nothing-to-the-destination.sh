#!/usr/bin/env bash
# `skiff restore --drill` restores all volumes on a spare machine. Whatever is done there, also after a restart and with the settings of
# the original, the destination stays as it is, and the copy takes no address of the original.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
addresses=(--control-plane-vip 198.18.0.100 --servicelb-pool 198.18.0.101-198.18.0.101)
site 2 "${addresses[@]}"; lab hosts $L 3
filled one n1 first; filled two n2 second; live=$(directory_of two)/note
must k create service loadbalancer web --tcp 8080
backup one kept; must volume backup two; must on 1 skiff snapshot save --kubeconfig $D/kc
await "the load balancer's address" '[ "$(field service/web ".status.loadBalancer.ingress[0].ip")" = 198.18.0.101 ]'
is "a drill on the server itself" fails "$(outcome on 1 skiff restore --drill --step snapshot --token $TOKEN --data-dir $D/1 "${DESTINATION[@]}")"
is "its second step there" fails "$(outcome on 1 skiff restore --drill --step volumes --data-dir $D/1 --node-name n1 --kubeconfig $D/kc)"

# Without the original, every change is the copy's, and its addresses are free. The time of a folder shows a file that came and went.
power_off 1; power_off 2
state() { find $STORE -printf '%p %s %T@\n' | sort; }; state >$D/before
export LAB_KUBECONFIG=$D/kc3; host=3
drill() { on 3 skiff restore --drill --step snapshot --token $TOKEN --data-dir $D/3 --node-name n3 "${DESTINATION[@]}"; }
# The hosts of the lab share one file system.
is "a drill that can reach the original's local volumes" ".*this machine can reach.*" "$(drill 2>&1)"
hide() { local i; for i in 1 2; do mount -t tmpfs empty $D/$i/storage; done; }
hide; must drill; umount $D/{1,2}/storage
is "a second drill that can reach them" ".*this machine can reach.*" \
  "$(on 3 skiff snapshot restore --drill "$(find $STORE -name 'on-demand-*')" --token $TOKEN --data-dir $D/3 2>&1)"
hide
lab start $L 3 server --write-kubeconfig $D/kc3 --token $TOKEN "${DESTINATION[@]}" "${addresses[@]}" --snapshot-dir $STORE \
  --snapshot-schedule-cron '@every 2s' --snapshot-retention 1 --volume-backup-retention 1 --volume-backup-check-cron '@every 5s'
must on 3 timeout $((200 * SLOWDOWN)) skiff restore --drill --step volumes --replace-all-nodes --data-dir $D/3 --node-name n3 --kubeconfig $D/kc3
is "the volumes" 'n3 first n3 second' "$(node_of one) $(cat $(directory_of one)/note) $(node_of two) $(cat $(directory_of two)/note)"
is "a restore without --drill" fails "$(outcome on 3 skiff restore --step snapshot --token $TOKEN --data-dir $D/3 "${DESTINATION[@]}")"

lab stop $L 3; lab start $L 3; await "the restart" 'k get --raw /readyz'
is "a backup" fails "$(COMMAND_SECS=30 outcome volume backup one)"
COMMAND_SECS=5 volume forget kept --yes
must on 3 skiff snapshot save --kubeconfig $D/kc3
must on 3 env SKIFF_DATA_DIR=$D/3 skiff token rotate --new-token new-token-new-token
must k delete pvc two; filled new n3 third

is "changes of the destination" '' "$(state | diff $D/before -)"
umount $D/{1,2}/storage
is "the original's volume" second "$(cat $live)"
is "the original's addresses on the spare machine" '' "$(on 3 ip -o address | grep -E '198\.18\.0\.10[01]')"
tally
