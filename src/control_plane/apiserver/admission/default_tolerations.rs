//! DefaultTolerationSeconds: pods tolerate a not-ready or unreachable node for five minutes, or as configured.

use super::plugin::Plugin;
use super::{Attributes, Operation};
use skiff_object::Status;
use skiff_object::tree::{Tree, TreePath, json};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TolerationSeconds {
    pub not_ready: u32,
    pub unreachable: u32,
}

impl Default for TolerationSeconds {
    fn default() -> Self {
        Self { not_ready: 300, unreachable: 300 }
    }
}

pub struct DefaultTolerationSeconds;

impl Plugin for DefaultTolerationSeconds {
    fn admit(&self, on: &Attributes<'_>, pod: &mut Tree, _: &mut Vec<String>) -> Result<(), Status> {
        if !on.is("pods") || !matches!(on.operation, Operation::Create | Operation::Update) {
            return Ok(());
        }
        let TolerationSeconds { not_ready, unreachable } = on.config.toleration_seconds;
        for (taint, seconds) in
            [("node.kubernetes.io/not-ready", not_ready), ("node.kubernetes.io/unreachable", unreachable)]
        {
            if !pod.items("spec.tolerations").iter().any(|toleration| tolerates(toleration, taint)) {
                let toleration = json!({
                    "key": taint, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": i64::from(seconds),
                });
                pod.push_at("spec.tolerations", toleration);
            }
        }
        Ok(())
    }
}

fn tolerates(toleration: &Tree, taint: &str) -> bool {
    let (key, effect) = (toleration.text("key"), toleration.text("effect"));
    (key == taint || key.is_empty()) && matches!(effect, "" | "NoExecute")
}
