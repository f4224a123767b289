#!/usr/bin/env bash
# The virtual IP lies outside the server's network, so the server cannot hold it. `skiff status` says so.
. "$CHECKS/lib.sh"
up 1 --disable-agent --control-plane-vip 198.18.7.100
said=$(on 1 skiff status --data-dir $D/1 | grep -E '^warning.*198.18.7.100'); verdict $? "${said:-no warning}"
