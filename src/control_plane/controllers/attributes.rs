//! VolumeAttributesClass protection: keeps a class while a claim or volume references it.

use crate::runtime::{Controller, Plan, Wake};
use crate::volumes::protection::unprotect;
use skiff_client::{Change, ObjectView, Snapshot};
use skiff_object::kind::{PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM, VOLUME_ATTRIBUTES_CLASS};
use skiff_object::view::{PersistentVolume, PersistentVolumeClaim, VolumeAttributesClass};
use skiff_object::{Key, TreePath};

pub static CONTROLLER: Controller = Controller {
    name: "volumeattributesclass-protection-controller",
    component: "volumeattributesclass-protection-controller",
    kind: Some(&VOLUME_ATTRIBUTES_CLASS),
    woken_by: &[Wake::By(&PERSISTENT_VOLUME_CLAIM, going), Wake::By(&PERSISTENT_VOLUME, going)],
    reconcile,
};

const PROTECTION: &str = "kubernetes.io/vac-protection";

/// Any change may have removed the last reference to a terminating class.
fn going(snap: &Snapshot, _: &Change) -> Vec<Key> {
    let classes = snap.list::<VolumeAttributesClass>("").into_iter().filter(ObjectView::is_deleting);
    classes.map(|class| class.key().clone()).collect()
}

fn reconcile(snap: &Snapshot, key: &Key, plan: &mut Plan) {
    let Some(class) = snap.get::<VolumeAttributesClass>(key) else { return };
    if !class.is_deleting() {
        // Admission adds it, but `kubectl replace` drops it.
        if !class.meta().has_finalizer(PROTECTION) {
            plan.update(&class, |object| object.push_at("metadata.finalizers", PROTECTION.into()));
        }
        return;
    }
    let names = |name: &Option<String>| name.as_deref() == Some(class.name());
    let claims = snap.list::<PersistentVolumeClaim>("");
    let by_claim = claims.iter().any(|claim| {
        names(&claim.spec.volume_attributes_class_name)
            || names(&claim.status.current_volume_attributes_class_name)
            || claim.status.modify_volume_status.as_ref().is_some_and(|status| names(&status.target))
    });
    let volumes = snap.list::<PersistentVolume>("");
    let by_volume = volumes.iter().any(|volume| names(&volume.spec.volume_attributes_class_name));
    if !by_claim && !by_volume {
        unprotect(&class, PROTECTION, plan);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::check;
    use expect_test::expect;

    const GOING: &str = r#"vac gold deleting metadata.finalizers=["kubernetes.io/vac-protection"]"#;

    #[test]
    fn an_unused_class_can_be_deleted() {
        check(
            &CONTROLLER,
            GOING,
            expect![[r#"
                update volumeattributesclass/gold metadata.finalizers=[]
            "#]],
        );
        check(&CONTROLLER, &format!("{GOING}\npvc data spec.volumeAttributesClassName=gold"), expect![""]);
    }

    #[test]
    fn a_class_gets_a_lost_finalizer_back() {
        check(
            &CONTROLLER,
            "vac gold",
            expect![[r#"
            update volumeattributesclass/gold metadata.finalizers=["kubernetes.io/vac-protection"]
        "#]],
        );
        check(&CONTROLLER, &format!("vac gold finalizer={PROTECTION}"), expect![""]);
    }
}
