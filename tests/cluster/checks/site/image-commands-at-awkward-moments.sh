#!/usr/bin/env bash
# An import right after the server's start waits for the node. A removal gives the name back to an archive that has it, and
# leaves the earlier builds of other tags.
# A node of another architecture starts no pod with the name, although it has an image of that name.
. "$CHECKS/lib.sh"; . "$here/images.bash"
up 1; laptop; build early:dev early >$D/early.tar

power_off 1; lab hosts $L 1; lab start $L 1
LAB_POLL_SECS=0.02 within 30 '[ $(api /readyz) != 000 ]' || broken "the server does not return"
is "an import at the server's start" "(.|
)*Pods can start it on: n1" "$(image import $D/early.tar)"
is "its build" early "$(sees early:dev 1)"

build both:dev archive >$D/both.tar; cp $D/both.tar $D/1/agent/images/
within 30 has_image 1 both:dev || broken "the archive is not imported"
for text in archive cluster; do
  import both:dev $text; image remove both:dev >/dev/null
  is "the image of the archive after the removal of the build '$text'" archive "$(sees both:dev 1 Never)"
done

import app:prod first; import other:1 first; first=$(grep -o 'sha256:[0-9a-f]\{64\}' $D/import | tail -n 1)
import app:prod second; import other:1 second; import app:test test; image remove app:test >/dev/null
is "an earlier build of another tag" yes "$(has_image 1 app@$first && echo yes)"
image remove app:prod >/dev/null; image remove other:1 >/dev/null
is "an earlier build with two names, after the removal of both" no "$(has_image 1 app@$first || echo no)"

import foreign:dev native
record=$(k get clusterimages -o json | jq -r '.items[] | select(.spec.name | endswith("foreign:dev")).metadata.name')
k patch clusterimage $record --type merge -p '{"spec": {"architectures": ["riscv64"]}}' >/dev/null || broken "cannot edit the record"
is "a pod on another architecture" "ErrImagePull|ImagePullBackOff" "$(SEES_SECS=8 sees foreign:dev 1)"
is "the reason" ".*riscv64.*" "$(warnings | tr '\n' ' ')"
tally
