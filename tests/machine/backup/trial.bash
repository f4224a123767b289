# Sourced by the trials: a lab as for a check.
CHECKS=$(realpath "$(dirname "$0")/../../cluster/checks")
SOURCES=$(realpath "$CHECKS/../../..")
SKIFF_BIN=$(realpath -e "${SKIFF_BINARY:?set SKIFF_BINARY}") || exit 2
export SKIFF_BIN PATH=$SOURCES/tools/lab:$PATH
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"

say() { echo "$(date +%T) $*"; }

image_dir=${SKIFF_VM_DIR:-/var/tmp/skiff-vm}
vm() { SKIFF_VM_DIR=$D/vm "$SOURCES/tools/vm.sh" "$@"; }
# A busy emulated machine can miss the timeout of ssh's handshake. Everything that is run there can be repeated.
on_vm() {
  local status
  for _ in {1..10}; do vm sh 1 "$1" </dev/null; status=$?; [ $status = 255 ] || break; sleep 3; done
  return $status
}
to_vm() { within 120 vm put 1 "$@"; }
# A folder of its own, and the check's private names of namespaces, keep it apart from other machines of tools/vm.sh.
prepare_vm() { mkdir $D/vm; ln -s "$image_dir"/{base.img,kernel,initrd,key} $D/vm/; }
