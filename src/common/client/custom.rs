//! Watches custom resources for the cache.

use std::sync::Arc;

use super::cache::{Cache, WatchSelector};
use super::object_view::ObjectView;
use skiff_object::Kind;
use skiff_object::kind::CUSTOM_RESOURCE_DEFINITION;
use skiff_object::view::{CustomResourceDefinition, condition};

/// Runs until its scope stops.
pub(super) async fn run(cache: Arc<Cache>) {
    let mut definitions = cache.subscribe(&[&CUSTOM_RESOURCE_DEFINITION]);
    loop {
        for (_, change) in definitions.next().await {
            let read = |object: &Option<_>| {
                object.as_ref().and_then(ObjectView::<CustomResourceDefinition>::new).and_then(|seen| kind_of(&seen))
            };
            let (before, after) = (read(&change.before), read(&change.after));
            match (before, after) {
                (_, Some(kind)) => cache.follow(WatchSelector::all(&kind)),
                (Some(kind), None) => cache.unfollow(&kind.resource()),
                (None, None) => (),
            }
        }
    }
}

/// The kind that a definition serves; `None` until it is established.
fn kind_of(definition: &CustomResourceDefinition) -> Option<Kind> {
    let established = condition(&definition.status.conditions, "Established").is_some_and(|c| c.is_true());
    let spec = &definition.spec;
    let stored = spec.versions.iter().find(|version| version.storage && version.served);
    let version = stored.or_else(|| spec.versions.iter().find(|version| version.served))?;
    established.then(|| Kind {
        group: spec.group.clone().into(),
        version: version.name.clone().into(),
        kind: spec.names.kind.clone().into(),
        plural: spec.names.plural.clone().into(),
        namespaced: spec.scope == "Namespaced",
    })
}
