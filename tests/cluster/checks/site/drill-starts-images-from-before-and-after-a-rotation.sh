#!/usr/bin/env bash
# A drill with the new token starts images that were saved before and after a rotation. It writes nothing to the destination, and leaves the
# real site's nodes alone.
. "$CHECKS/lib.sh"; . "$CHECKS/backups/backups.bash"; . "$here/images.bash"
site 1; laptop; lab hosts $L 2
files() { find $STORE/volumes/*/_images -type f -printf '%f %T@\n' 2>/dev/null | sort; }
import before:1 before; await "the first backup" '[ $(files | wc -l) = 5 ]'
TOKEN=another-token-another-token; must on 1 env SKIFF_DATA_DIR=$D/1 skiff token rotate --new-token $TOKEN
build after:1 after | gzip | must image import -; await "the second backup" '[ $(files | wc -l) = 8 ]'
must on 1 skiff snapshot save --kubeconfig $D/kc; saved=$(files)

must on 2 skiff restore --drill --step snapshot --token $TOKEN --data-dir $D/2 --node-name n2 "${DESTINATION[@]}"
lab start $L 2 server --write-kubeconfig $D/kc2 --token $TOKEN "${DESTINATION[@]}"
export LAB_KUBECONFIG=$D/kc2; host=2; await "the drill" 'ready n2'; laptop $D/kc2 2
is "the images in the drill" "before after" "$(sees before:1 2) $(sees after:1 2)"

import before:1 drill; must image remove after:1
is "the destination" same "$([ "$(files)" = "$saved" ] && echo same)"
is "the real site" "before after" "$(LAB_KUBECONFIG=$D/kc host=1 sees before:1 1) $(LAB_KUBECONFIG=$D/kc host=1 sees after:1 1)"
tally
