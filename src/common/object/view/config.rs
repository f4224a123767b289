//! Configuration that pods read.

use std::collections::BTreeMap;

views! { ConfigMap = "configmaps", Secret = "secrets" }

fields! {
    ConfigMap {
        data: BTreeMap<String, String>,
    }

    /// Omits the data, which only the kubelets of its pods should hold.
    Secret {
        #[serde(rename = "type")]
        kind: String,
    }
}
