//! The order of mutating admission: built-in plugins, policies, webhooks.
//!
//! If a policy or webhook changed the object, the built-in plugins run again, so that they also apply to an added
//! container, for example. Policies and webhooks are reinvoked only if they request it and the object changed after
//! they ran.

use std::collections::BTreeSet;

use super::{Attributes, signing_requests};
use crate::pipeline::Api;
use skiff_object::Status;
use skiff_object::tree::Tree;

/// Tracks which policies or webhooks to reinvoke, by their list index.
#[derive(Default)]
pub struct Reinvocation<K> {
    /// The object after the last invocation.
    last: Tree,
    /// Those that ran and have `reinvocationPolicy: IfNeeded`.
    willing: BTreeSet<K>,
    due: BTreeSet<K>,
}

/// The reinvocation state of one request.
#[derive(Default)]
pub struct ReinvocationContext {
    /// Whether this is the second round.
    pub is_again: bool,
    /// Whether a change requires a second round.
    pub is_needed: bool,
    /// By policy, binding and parameter.
    pub policies: Reinvocation<(usize, usize, usize)>,
    pub hooks: Reinvocation<usize>,
}

impl<K: Ord + Copy> Reinvocation<K> {
    /// Called before the first invocation of a round.
    pub fn begin(&mut self, is_again: bool, object: &Tree) {
        if is_again && self.last != *object {
            self.changed();
        }
    }

    /// Called after the last invocation of a round.
    pub fn end(&mut self, object: &Tree) {
        self.last = object.clone();
    }

    pub fn runs(&self, is_again: bool, which: K) -> bool {
        !is_again || self.due.contains(&which)
    }

    /// Records that `which` ran and must be reinvoked after any later change.
    pub fn add_reinvocable(&mut self, which: K) {
        self.willing.insert(which);
    }

    /// Records a change: all that requested reinvocation will run again.
    pub fn changed(&mut self) {
        self.due.append(&mut self.willing);
    }
}

impl Api {
    /// Runs all mutating admission on `object`.
    pub(crate) async fn mutate(
        &self,
        on: &Attributes<'_>,
        object: &mut Tree,
        warnings: &mut Vec<String>,
    ) -> Result<(), Status> {
        let mut rounds = ReinvocationContext::default();
        loop {
            self.admission.admit(on, object, warnings)?;
            self.mutate_by_policies(on, object, &mut rounds).await?;
            self.mutate_by_hooks(on, object, &mut rounds, warnings).await?;
            if rounds.is_again || !rounds.is_needed {
                signing_requests::prepare(on, object);
                return Ok(());
            }
            rounds.is_again = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::tree::json;

    #[test]
    fn reinvocable_hooks_run_again_after_a_later_mutation() {
        let mut hooks = Reinvocation::default();
        hooks.begin(false, &json!({}));
        hooks.add_reinvocable(0);
        hooks.changed();
        hooks.add_reinvocable(1);
        hooks.end(&json!({"a": 1}));
        assert!(hooks.runs(true, 0) && !hooks.runs(true, 1) && hooks.runs(false, 1));
        hooks.begin(true, &json!({"a": 1}));
        assert!(!hooks.runs(true, 1));
        hooks.begin(true, &json!({"a": 2}));
        assert!(hooks.runs(true, 1), "a built-in plugin changed it");
    }
}
