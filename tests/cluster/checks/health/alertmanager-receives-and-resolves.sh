#!/usr/bin/env bash
# Alertmanager gets and resolves the alerts for a dead node, a failed backup, an agent's filling disk and an expiring certificate.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
command -v prometheus-alertmanager >/dev/null || broken "prometheus-alertmanager is not installed"
MANAGER=http://198.18.0.254:9093/api/v2/alerts
mkdir $D/2; mount -t tmpfs -o size=600m disk $D/2; lab hosts $L 3
# Otherwise Alertmanager would also resolve an alert by itself, once skiff no longer repeats it.
echo '{global: {resolve_timeout: 1d}, route: {receiver: nobody}, receivers: [{name: nobody}]}' >$D/alertmanager.yaml
background 0 prometheus-alertmanager --config.file $D/alertmanager.yaml --storage.path $D/alertmanager --cluster.listen-address ''
site 3 --alert-url $MANAGER --alert-site ship --node-monitor-grace-period 20s
filled db n1 rows; backup db first
# The machine that runs the checks may have a full disk of its own.
firing() {
  on 0 curl -sf $MANAGER | jq -r '.[].labels | select(.site == "ship") | "\(.alertname):\(.subject)"' | grep -vE 'DiskAlmostFull.*n[13]' | sort | xargs
}

lab stop $L 3
fallocate -l $(($(df -B1 --output=avail $D/2 | tail -n 1) - 70000000)) $D/2/filler
mount -o bind,ro $STORE $STORE; volume backup db >/dev/null 2>&1 && broken "the backup succeeds"
certificate=$D/1/server/tls/request-header-ca; cp $certificate.crt $D/whole.crt
faketime -f -3600d openssl x509 -in $D/whole.crt -signkey $certificate.key -days 3610 -out $certificate.crt 2>/dev/null || broken "cannot sign"
expected='BackupDestinationUnusable:server/n1 BackupFailed:claim/default/db .*CertificateExpiring:server/n1/certificate/request-header-ca DiskAlmostFull:node/n2 MachineDown:machine/n3.*'
within 120 '[[ $(firing) =~ $expected ]]'
is "the alerts" "$expected" "$(firing)"

lab start $L 3; rm $D/2/filler; umount $STORE; cp $D/whole.crt $certificate.crt; must volume backup db
within 150 '[ -z "$(firing)" ]'
is "the alerts after the cure" '' "$(firing)"
is "Alertmanager still answers" yes "$(works on 0 curl -sf $MANAGER)"
tally
