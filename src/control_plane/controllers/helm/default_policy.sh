# shellcheck shell=sh
# The Job of a chart without a failurePolicy. It chooses the image's policy at each attempt, since the release changes
# while the Job is retried. Whatever Helm does not answer leaves FAILURE_POLICY at `retry`, which uninstalls nothing.

release() { helm status --namespace "$TARGET_NAMESPACE" "$NAME" --output json "$@" 2>/dev/null; }

# An upgrade would skip the install hooks, and cannot correct an immutable field. So a failed first install is repeated,
# unless it took over older objects or volumes, or has been left for an hour: somebody may have stored data in it by then.
# A StatefulSet may have taken over older claims, which Helm does not list.
# shellcheck disable=SC2016 # The variable is jq's.
is_failed_first_install='
  (.info.first_deployed | select(endswith("Z")) | .[0:19] + "Z" | fromdate) as $began
  | .version == 1
  and (.info.status == "pending-install" or (.info.status == "failed" and (.info.description | startswith("Release "))))
  and now - $began < 3600
  and all(.info.resources[]?[] | (.items // [.])[];
    (.metadata.creationTimestamp | fromdate) >= $began
    and .spec.persistentVolumeClaimRetentionPolicy?.whenDeleted != "Delete"
    and (.spec.volumeName? // "pvc-\(.metadata.uid)") == "pvc-\(.metadata.uid)")'

# Helm 3 lists the objects only on request. Helm 4 always does, and refuses the flag.
case $(helm version --short 2>/dev/null) in
v3*) state=$(release --show-resources) ;;
*) state=$(release) ;;
esac
if [ "$(printf %s "$state" | jq "$is_failed_first_install" 2>/dev/null)" = true ]; then
  export FAILURE_POLICY=reinstall
fi

entry "$@"
status=$?

# With `retry`, the image exits with 0 even if the upgrade fails again. Old images have no program of this name.
if [ $status = 0 ] && command -v helm >/dev/null; then
  [ "$(release | jq -r .info.status)" = deployed ] || status=1
fi

true >/dev/termination-log
exit $status
