#!/usr/bin/env bash
# k3s's hardening guide turns off the extension of pods' tokens to a year. That argument takes effect.
. "$CHECKS/lib.sh"
up 1 --disable-agent --kube-apiserver-arg service-account-extend-token-expiration=false; pod shell
claims=$(k create token default --duration 3607s --bound-object-kind Pod --bound-object-name shell | cut -d . -f 2)
is "the token's lifetime" 3607 "$(tr -- -_ +/ <<<"$claims" | jq -R '@base64d | fromjson | .exp - .iat')"
tally
