//! Reports a bucket that keeps for ever what retention deletes. The bucket is asked only when somebody wants the status.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, watch};
use tokio::time::Instant;

use super::report::Problem;
use skiff_backup::repositories::Destination;
use skiff_backup::s3::{DeletedVersions, S3, deleted_versions};
use skiff_base::clock::SystemClock;
use skiff_base::service::Scope;
use skiff_config::shared::Shared;

const ANSWER_LIFETIME: Duration = Duration::from_secs(20);
/// A report waits this long for the bucket. A later answer appears in the next report.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

pub struct Bucket {
    name: String,
    s3: Arc<S3>,
    /// When the bucket has last answered or failed. Locked while it is asked.
    asked: Arc<Mutex<Option<Instant>>>,
    answer: watch::Sender<DeletedVersions>,
}

impl Bucket {
    /// Returns `None` if neither snapshots nor volume backups go to a bucket.
    pub fn of(config: &Shared) -> Option<Self> {
        let of_volumes = config.volume_backups.as_ref().and_then(|backups| match &backups.destination {
            Destination::S3(bucket) => Some(bucket),
            Destination::Directory(_) => None,
        });
        let bucket = config.backup.s3.as_ref().or(of_volumes)?;

        // Whoever writes to the bucket reports invalid settings.
        let s3 = S3::new(bucket.clone(), SystemClock::shared()).ok()?;
        let answer = watch::Sender::new(DeletedVersions::Vanish);
        Some(Self { name: bucket.bucket.clone(), s3: Arc::new(s3), asked: Arc::default(), answer })
    }

    pub async fn problem(&self) -> Option<Problem> {
        if let Ok(mut asked) = self.asked.clone().try_lock_owned()
            && asked.is_none_or(|time| time.elapsed() >= ANSWER_LIFETIME)
        {
            let s3 = self.s3.clone();
            let answer = self.answer.clone();
            #[expect(clippy::disallowed_methods, reason = "ends after two requests, which have timeouts")]
            Scope::root("status").spawn("bucket", async move {
                // Failed backups report a bucket that is away, and many have no versioning to ask about.
                if let Ok(versions) = deleted_versions(&s3).await {
                    answer.send_replace(versions);
                }
                *asked = Some(Instant::now());
            });
            let _ = tokio::time::timeout(ANSWER_TIMEOUT, self.asked.lock()).await;
        }
        problem(&self.name, &self.answer.borrow())
    }
}

fn problem(bucket: &str, versions: &DeletedVersions) -> Option<Problem> {
    let rule = "Give it a lifecycle rule that expires noncurrent versions (Backblaze: \"Keep only the last version\")";
    let (why, remedy) = match versions {
        DeletedVersions::Vanish => return None,
        DeletedVersions::Stay => ("no lifecycle rule expires them".to_owned(), format!("{rule}.")),
        DeletedVersions::MayStay(code) => (
            format!("its lifecycle rules cannot be read ({code})"),
            format!("{rule}, and allow skiff's key s3:GetLifecycleConfiguration."),
        ),
    };
    let message = format!("the bucket {bucket} keeps the deleted versions of snapshots, backups and keys, and {why}");
    Some(Problem::warning("BucketKeepsVersions", message, remedy))
}
