//! Reports unsupported settings in the ConfigMap `coredns-custom` as Events. Every node reads it; one server reports.

use std::sync::Arc;

use skiff_base::service::Scope;
use skiff_client::{Cache, EventRecorder, ObjectEvent, WatchSelector};
use skiff_network::dns::config::{self, CONFIG_MAP};
use skiff_object::kind;
use skiff_object::view::Reference;

/// Maximum number of Events per version of the ConfigMap.
const EVENTS_MAX: usize = 10;

/// Checks the ConfigMap whenever it changes, in a task of `scope`.
pub fn watch(scope: &Scope, cache: &Arc<Cache>, recorder: &EventRecorder) {
    scope.supervise_with("dns warnings", (cache.clone(), recorder.reporting_as("coredns")), |(cache, recorder)| {
        Box::pin(report_unsupported(cache, recorder))
    });
}

async fn report_unsupported(cache: &Cache, recorder: &EventRecorder) {
    let mut changes = cache.subscribe(&[&kind::CONFIG_MAP]);
    loop {
        for (key, change) in changes.next().await {
            let Some(map) = change.after.filter(|_| (key.namespace(), key.name()) == CONFIG_MAP) else { continue };
            let (_, warnings) = config::read(Some(&map.tree()));
            for warning in warnings.iter().take(EVENTS_MAX) {
                let about = Reference::to(&kind::CONFIG_MAP, &map);
                recorder.record(ObjectEvent::warning(about, "NotSupported", warning.to_string()));
            }
        }
    }
}

/// The selector with which a node watches only this ConfigMap.
pub fn config_map() -> WatchSelector {
    WatchSelector {
        namespace: CONFIG_MAP.0.into(),
        field_selector: format!("metadata.name={}", CONFIG_MAP.1),
        ..WatchSelector::all(&kind::CONFIG_MAP)
    }
}
