#!/bin/sh
# size.sh BINARY - the size of each packaged component's own code, without libraries and data.
#
# Needs symbols: CARGO_PROFILE_RELEASE_STRIP=none ./install.sh build
set -eu
symbols=$(nm --demangle --print-size --radix=d "${1:?usage: benches/size.sh BINARY}")
for module in kubectl ingress metrics_api controllers::local_path controllers::helm network::proxy network::dns network::lb kubelet::logs upgrade migrate; do
    printf '%s\n' "$symbols" |
        awk -v module=$module 'index($0, "skiff_" module "::") { bytes += $2 } END { printf "| %-24s | %4d kB |\n", module, bytes / 1000 }'
done
