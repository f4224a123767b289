//! Enforces a CronJob's history limits for successful and failed jobs.

use super::delete;
use crate::runtime::Plan;
use skiff_client::ObjectView;
use skiff_object::view::{CronJob, Job};

pub fn truncate(cron: &ObjectView<CronJob>, jobs: &[ObjectView<Job>], plan: &mut Plan) {
    let limits =
        [("Complete", cron.spec.successful_jobs_history_limit), ("Failed", cron.spec.failed_jobs_history_limit)];
    for (end, limit) in limits {
        let Some(limit) = limit.and_then(|limit| usize::try_from(limit).ok()) else { continue };
        let mut ended: Vec<&ObjectView<Job>> = jobs.iter().filter(|job| ended_as(job, end)).collect();
        ended.sort_by_key(|job| (job.status.start_time.is_none(), job.status.start_time, job.name().to_owned()));
        let excess = ended.len().saturating_sub(limit);
        ended.into_iter().take(excess).for_each(|job| delete(cron, job, plan));
    }
}

fn ended_as(job: &ObjectView<Job>, end: &str) -> bool {
    job.finished().is_some_and(|condition| condition.kind == end)
}
