#!/usr/bin/env bash
# `skiff access grant` prints a kubeconfig that works from another machine, in one namespace, until the access is revoked or expires.
. "$CHECKS/lib.sh"
up; k create namespace shop >/dev/null; k -n shop create serviceaccount own >/dev/null
access() { on 1 skiff access "$@" --kubeconfig $D/kc; }
as() { on 0 "${KUBECTL:-kubectl}" --cache-dir $D/cache --kubeconfig $D/$1.kubeconfig "${@:2}" 2>&1; }

access grant ci -n shop --role edit --ttl 2h >$D/ci.kubeconfig && access grant ann -n shop >$D/ann.kubeconfig || wrong "no access was granted"
is "edit writes" yes "$(works as ci create configmap made)"
is "another namespace" '.*Forbidden.*' "$(as ci -n default get configmaps)"
is "view reads" configmap/made "$(as ann get configmap made -o name)"
is "view writes" '.*forbidden.*' "$(as ann delete configmap made)"
is "the list" 'shop ann view shop ci edit' "$(access list | awk 'NR > 1 { print $1, $2, $3 }' | xargs)"
is "a second grant" '.*has access to shop already.*' "$(access grant ci -n shop --role admin 2>&1)"
is "an application's account" '.*of its own.*' "$(access grant own -n shop 2>&1)"
is "revoking that account" '.*has no access.*serviceaccount/own' "$(access revoke own -n shop 2>&1) $(k -n shop get serviceaccount own -o name)"
is "a misspelled role" '.*there is no ClusterRole eddit.*' "$(access grant bob -n shop --role eddit 2>&1)"
is "a missing namespace" '.*not found.*' "$(access grant bob -n shob 2>&1)"

access revoke ci -n shop >/dev/null; access grant ci -n shop --role admin >/dev/null 2>&1
is "a revoked kubeconfig after a new grant" yes "$(works 'as ci get configmaps | grep -E "Unauthorized|must be logged in"')"

# The role edit can make itself a token that does not expire, so the binding has to go.
k -n shop annotate --overwrite rolebinding skiff-access-ann skiff.io/access-expires=2020-01-01T00:00:00Z >/dev/null
is "an expired access" yes "$(works 'as ann get configmaps | grep -E "Forbidden|Unauthorized|must be logged in"')"
is "its account" yes "$(works '! k -n shop get serviceaccount ann')"
tally
