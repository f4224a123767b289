#!/usr/bin/env bash
# A HelmChart without a failurePolicy keeps the data of its claim when an upgrade fails, here through a mistyped port, and works
# again once the port is corrected. With `failurePolicy: reinstall` the release is uninstalled.
. "$CHECKS/lib.sh"
. "$here/helm.bash"
chart diary 'port: 8080'; within 90 serves_on diary 8080 || broken "the chart is not installed"
running pod/diary; k exec diary -- sh -c 'echo dear >/data/page-one' && kept || broken "the file is not on the node"

# The second failure is that of an attempt that found the release failed.
chart diary 'port: 80800'; within 90 '[ $(revisions diary failed) -ge 2 ] || ! kept' || broken "the upgrade was not repeated"
kept || wrong "the failed upgrade erased the volume's data: the release was uninstalled"
is "the failure is reported" yes "$(works "field helmchart/diary .status.conditions -n kube-system | grep 'HelmFailed' | grep 80800")"
is "the Job has not succeeded" '' "$(field job/helm-install-diary .status.succeeded -n kube-system)"

chart diary 'port: 8081'
is "the correction is deployed" yes "$(works serves_on diary 8081)"
is "the data after the correction" dear "$(k exec diary -- cat /data/page-one)"

chart diary 'port: 80800' 'failurePolicy: reinstall'
is "an explicit reinstall uninstalls" yes "$(within 90 '! kept' && echo yes)"
tally
