#!/bin/sh
# An OCI runtime for tests. It notes its verb, and runs what the test has written into the bundle for that verb.
bundle=$(dirname "$4")
verb=$7
cd "$bundle" || exit
echo "$verb" >>calls
if [ -e "on-$verb" ]; then eval "$(cat "on-$verb")"; fi
