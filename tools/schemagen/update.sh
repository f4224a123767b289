#!/bin/sh
# update.sh KUBERNETES_TREE - regenerates all tables that skiff takes from a Kubernetes release.
#
# KUBERNETES_TREE is the unpacked source of the release, such as the tag v1.37.0 of kubernetes/kubernetes. Needs Python 3
# with PyYAML. docs/development/upgrading-kubernetes.md has the steps before and after it.
set -eu
tree=$(cd "${1:?"usage: $0 KUBERNETES_TREE"}" && pwd)
cd "$(dirname "$0")/../.."
generators=tools/schemagen
reference=${SKIFF_UPSTREAM:-target/upstream}/k8s-1.36

# The files that the tests compare with.
rm -rf "$reference"
mkdir -p "$reference/openapi"
cp "$tree/api/openapi-spec/swagger.json" "$reference/openapi/"
cp -r "$tree/api/openapi-spec/v3" "$reference/openapi/v3"
rm -f "$reference"/openapi/v3/.well-known*
cp -r "$tree/api/discovery" "$reference/discovery"
cp -r "$tree/staging/src/k8s.io/api/testdata/HEAD" "$reference/roundtrip"
cp "$tree/test/conformance/testdata/conformance.yaml" "$reference/"

python3 $generators/facts.py "$tree" "$reference"
# In two commands: `set -e` ignores a failure before `&&`.
generate() {
    python3 "$generators/$1" "$tree" >"$2.new"
    mv "$2.new" "$2"
}
generate internal_types.py src/common/resources/internal_types.txt
generate template.py src/control_plane/controllers/shared/template_types.txt
python3 $generators/roles.py "$tree"
SKIFF_REGENERATE=1 cargo test --quiet --test schemagen

git --no-pager diff --stat
echo "Now run the tests with: tests/run.sh quick"
