"""PersistentVolumeClaims and PersistentVolumes: binding, reclaiming and protection. No provisioner or driver runs.

Some differences of tests/upstream/differences.md would change all that follows them, so no scenario has them: a deleted claim that is
pending or whose pod has ended, a bound volume that loses its claim's UID, and a reserved volume with more access modes than a free one.
"""

from random import Random

from ..part import Json
from .script import Family, Requests, Script, create, create_pod, delete, only_in, patch, pick_steps, remove_pod, some

CLAIMS = "persistentvolumeclaims"
VOLUMES = "persistentvolumes"
DRIVER = "disks.example.com"
MODES = [["ReadWriteOnce"]] * 4 + [["ReadWriteOnce", "ReadOnlyMany"], ["ReadWriteOnce", "ReadOnlyMany", "ReadWriteMany"]]
# The claim of each class. Two pending claims of one class would race for a volume.
CLASSES = {"claim0": "$ns-first", "claim1": "$ns-second"}


def create_class(rng: Random, name: str) -> Json:
    mode = rng.choice(["Immediate"] * 3 + ["WaitForFirstConsumer"])
    provisioner = rng.choice(["kubernetes.io/no-provisioner", DRIVER])
    return create("storageclasses", name, provisioner=provisioner, volumeBindingMode=mode, allowVolumeExpansion=rng.random() < 0.5)


def claim_of(volume: int) -> str:
    return f"claim{int(volume % 3 == 2)}"


def create_volume(rng: Random, number: int, modes: list[str], may_be_reserved: bool) -> Json:
    name = f"$ns-volume{number}"
    claim = claim_of(number)
    reference = {"namespace": "$ns", "name": rng.choice([claim, claim, "absent"]), **some(rng, 0.25, uid="earlier")}
    spec = {
        # No two volumes fit equally well.
        "capacity": {"storage": f"{rng.randint(1, 4) * 1024 + number}Mi"},
        "accessModes": modes,
        "storageClassName": CLASSES[claim],
        "persistentVolumeReclaimPolicy": rng.choice(["Retain", "Delete"]),
        "csi": {"driver": DRIVER, "volumeHandle": name},
        **some(rng, 0.3 * may_be_reserved, claimRef=reference),
        **some(rng, 0.1, volumeMode="Block"),
    }
    annotations = some(rng, 0.5, **{"pv.kubernetes.io/provisioned-by": DRIVER})
    return create(VOLUMES, name, {"labels": some(rng, 0.5, speed="fast"), "annotations": annotations}, spec=spec)


def create_claim(rng: Random, name: str) -> Json:
    volume = rng.choice([number for number in range(6) if claim_of(number) == name])
    spec = {
        "resources": {"requests": {"storage": f"{rng.choice([1, 1, 2, 3])}Gi"}},
        "accessModes": rng.choice([["ReadWriteOnce"]] * 5 + [["ReadOnlyMany"], ["ReadWriteMany"]]),
        "storageClassName": CLASSES[name],
        **some(rng, 0.2, volumeName=f"$ns-volume{volume}", selector={"matchLabels": {"speed": "fast"}}),
        **some(rng, 0.1, volumeMode="Block"),
    }
    return create(CLAIMS, name, spec=spec)


def create_user(rng: Random, claim: str) -> Json:
    volumes = [{"name": "data", "persistentVolumeClaim": {"claimName": claim}}]
    return create_pod(f"user-of-{claim}", volumes=volumes, nodeName=rng.choice(["shared-a"] * 3 + [""]))


def offer_again(volume: str) -> Json:
    """Reserves a released volume for the next claim of the same name."""
    return only_in("Released", patch(VOLUMES, volume, spec={"claimRef": {"uid": None}}))


def generate(rng: Random) -> Script:
    may_be_reserved = rng.random() < 0.6
    modes = [rng.choice(MODES)] if may_be_reserved else MODES

    storage = [create_class(rng, name) for name in CLASSES.values() if rng.random() < 0.7]
    storage += [create_volume(rng, number, rng.choice(modes), may_be_reserved) for number in range(rng.randint(1, 3))]
    claims = [create_claim(rng, name) for name in CLASSES] + [create_user(rng, "claim0")] * (rng.random() < 0.5)

    def choices() -> list[Requests]:
        claim = rng.choice(["claim0", "claim0", "claim1"])
        volume = f"$ns-volume{rng.randrange(3)}"
        return [
            *[[only_in("Bound", delete(CLAIMS, claim))]] * 3,
            [delete(CLAIMS, claim), remove_pod(f"user-of-{claim}")],
            *[[create_claim(rng, claim)]] * 2,
            *[[create_volume(rng, rng.randrange(6), rng.choice(modes), may_be_reserved)]] * 2,
            [delete(VOLUMES, volume)],
            *[[only_in(phase, patch(VOLUMES, volume, spec={"claimRef": None}))] for phase in ("Bound", "Released")],
            *[[offer_again(volume)]] * 2 * may_be_reserved,
            [patch(VOLUMES, volume, spec={"persistentVolumeReclaimPolicy": rng.choice(["Retain", "Delete"])})],
            [patch(VOLUMES, volume, metadata={"labels": {"speed": "fast"}})],
            [patch(CLAIMS, claim, spec={"resources": {"requests": {"storage": "6Gi"}}})],
            [patch(CLAIMS, claim, metadata={"annotations": {"volume.kubernetes.io/selected-node": "shared-a"}})],
            [create_class(rng, CLASSES[claim])],
            [create_user(rng, claim)],
            [rng.choice([remove_pod(f"user-of-{claim}"), delete("pods", f"user-of-{claim}")])],
        ]

    return Script([storage, claims], pick_steps(rng, 7, choices))


FAMILY = Family("claims", 3, generate, observed=[CLAIMS, VOLUMES], quiet_secs=4)
