//! Applies changed resources, and reports how far that is.

use super::{PodUpdate, Worker, lock};
use crate::pods::plan::{Ending, KillReason, Steps};
use crate::pods::resize::{self, Applied, ResizeReport, Resizes};
use crate::pods::seen::Seen;

impl Worker {
    /// Containers that must restart are killed by the next actions. Returns false after an error.
    pub(super) async fn resize(
        &self,
        update: &PodUpdate,
        seen: &Seen,
        ending: Option<&Ending>,
        applied: &mut Applied,
    ) -> bool {
        let pod = &update.pod;
        let resizes = if ending.is_none() { resize::wanted(pod, seen, applied) } else { Resizes::default() };
        if resizes.is_empty() {
            lock(&self.memory).resized = ResizeReport { applied: applied.clone(), ..ResizeReport::default() };
            return true;
        }

        let known = lock(&self.memory).resized.error.clone();
        lock(&self.memory).resized = ResizeReport { in_progress: true, error: known.clone(), applied: applied.clone() };
        // This status lacks why containers wait. In every retry, it would alternate with the next one.
        if known.is_none() {
            self.publish(update, seen, &Steps::default(), None).await;
        }

        let error = resize::apply(&self.ctx, pod, &resizes, applied).await.err().map(|error| error.to_string());
        if let Some(error) = error.as_ref().filter(|_| error != known) {
            tracing::warn!(pod = %pod.display(), error, "cannot resize a pod yet");
            self.ctx.record_event(pod, None, true, "ResizeError", error.clone());
        }

        let in_progress = !resize::wanted(pod, seen, applied).is_empty();
        let mut memory = lock(&self.memory);
        for resize in resizes.containers.iter().filter(|resize| resize.needs_restart) {
            if let Some(health) = memory.health.get_mut(&resize.id) {
                health.failed = Some((KillReason::Resized, None));
            }
        }
        memory.resized = ResizeReport { in_progress, error, applied: applied.clone() };
        memory.resized.error.is_none()
    }
}
