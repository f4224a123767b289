# Sourced by the checks of the cluster's images, after lib.sh. Host 0 is a laptop, which has only a kubeconfig.

# laptop [KUBECONFIG] [HOST]: from now on, `image` uses this kubeconfig with the server on that host.
laptop() { sed "s|https://127.0.0.1:|https://198.18.0.${2:-1}:|" "${1:-$D/kc}" >$D/laptop.kc; }
image() { LAB_KUBECONFIG=$D/laptop.kc on 0 timeout $((120 * SLOWDOWN)) skiff image "$@" 2>&1; }
build() { python3 $CHECKS/site/build.py "$@"; }   # build NAME TEXT [options]: prints an archive whose /build has the text
# import NAME TEXT [options]: leaves the command's output in $D/import.
import() { build "$@" | image import - >$D/import || { cat $D/import; wrong "the import of $1 fails: $(tail -n 1 $D/import)"; }; }
ctr() { on $1 env SKIFF_DATA_DIR=$D/$1 skiff ctr "${@:2}"; }   # ctr HOST ARGUMENTS...
has_image() { ctr $1 images ls -q | grep -q "/$2$"; }   # has_image HOST NAME

# sees IMAGE HOST [PULL POLICY] [FIELDS OF THE POD]: prints /build as a new pod on that host finds it, or why the pod waits.
sees() {
  local name=p$RANDOM$RANDOM
  apply <<<"{apiVersion: v1, kind: Pod, metadata: {name: $name}, spec: {nodeName: n$2, restartPolicy: Never, ${4:+$4,}
    containers: [{name: c, image: '$1', ${3:+imagePullPolicy: $3,} command: [cat, /build]}]}}"
  within ${SEES_SECS:-40} "[ \"\$(field pod/$name .status.phase)\" = Succeeded ]" && k logs $name ||
    field pod/$name '.status.containerStatuses[0].state.waiting.reason'
  k delete pod $name --now >/dev/null
}
