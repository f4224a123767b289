//! Carries a volume from one kubelet to another, batch by batch, and fences volumes.
//!
//! It keeps no state: the target knows which batch it expects, so any leader goes on where another has stopped.

use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use crate::Kubelets;
use skiff_object::Status;
use skiff_volume_api::backups::Progress;
use skiff_volume_api::mirror::{self as wire, Action, Batch, Draft, Inspect, OldDirectory, Pass, Position, Request};

use skiff_volume_api::mirror::{DirectoryState, Fence};

/// A request may have to wait until a slow disk has written all that a pass has sent.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(300);
/// A node's text becomes a part of an annotation.
const OMISSIONS_CHARS_MAX: usize = 1024;

#[derive(Clone, Debug)]
pub struct Mirror {
    pub id: String,
    pub source_node: String,
    pub source_path: String,
    pub target_node: String,
    /// Must not be used again after the fence was lifted: a late request may still give the draft its name.
    pub target_path: String,
    /// The size limit of the volume.
    pub bytes: u64,
    /// For live passes only: the pods wait for the last one.
    pub network_bytes_per_second: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PassSummary {
    pub sent_bytes: u64,
    pub duration: Duration,
}

#[derive(Debug, thiserror::Error)]
pub enum MirrorError {
    #[error("node {node}: {message}")]
    Refused { node: String, message: String },
    #[error("node {node} has lost its place in the copy")]
    OutOfStep { node: String },
    #[error("node {node} is verifying the copy")]
    Verifying { node: String },
    #[error("node {node}: {message}")]
    Unavailable { node: String, message: String },
}

type Report<'a> = &'a (dyn Fn(Progress) + Sync);

impl MirrorError {
    /// Tells a refusal from an outage.
    pub fn is_permanent(&self) -> bool {
        matches!(self, Self::Refused { .. })
    }

    fn of(node: &str, status: Status) -> Self {
        let node = node.to_owned();
        match status.code() {
            wire::VERIFYING => Self::Verifying { node },
            wire::OUT_OF_STEP => Self::OutOfStep { node },
            wire::REFUSED => Self::Refused { node, message: status.message },
            _ => Self::Unavailable { node, message: status.message },
        }
    }
}

impl Mirror {
    /// Brings the draft up to date while pods write, and waits until the target has read it back.
    pub async fn pass(&self, kubelets: &dyn Kubelets, progress: Report<'_>) -> Result<PassSummary, MirrorError> {
        let started = Instant::now();
        let (summary, _) = self.carry(kubelets, Pass::Live, progress).await?;
        // Otherwise the pods would wait for the rest of that.
        self.ask_target(kubelets, Action::Locate, &[]).await?;
        Ok(PassSummary { duration: started.elapsed(), ..summary })
    }

    /// Makes the last pass, and gives the verified draft its name and its quota. Needs the fence with this mirror's `id`,
    /// unless the draft has its name already. Also returns its [`Self::omissions`].
    pub async fn finish(
        &self,
        kubelets: &dyn Kubelets,
        progress: Report<'_>,
    ) -> Result<(PassSummary, String), MirrorError> {
        let (last_pass, position) = self.carry(kubelets, Pass::Last, progress).await?;
        let omissions = self.omissions(kubelets).await?;
        self.ask_target(kubelets, Action::Commit { position, bytes: self.bytes }, &[]).await?;
        Ok((last_pass, omissions))
    }

    /// What the copy lacks after its last pass. Fails if it differs from the volume in any other way.
    pub async fn omissions(&self, kubelets: &dyn Kubelets) -> Result<String, MirrorError> {
        let answer = self.ask_target(kubelets, Action::Report, &[]).await?;
        let (text, _) = parse::<String>(&self.target_node, &answer)?;
        Ok(format!("{text:.OMISSIONS_CHARS_MAX$}"))
    }

    /// Removes the draft. A directory that has its name stays.
    pub async fn abandon(&self, kubelets: &dyn Kubelets) -> Result<(), MirrorError> {
        self.release_source(kubelets).await;
        self.ask_target(kubelets, Action::Abandon, &[]).await.map(drop)
    }

    /// Frees the stream on the source, which also forgets it by itself.
    pub async fn release_source(&self, kubelets: &dyn Kubelets) {
        let asked = self.ask_source(kubelets, Action::Abandon);
        let _ = tokio::time::timeout(Duration::from_secs(2), asked).await;
    }

    /// Returns the position after the pass; `None` if the copy has its name.
    async fn carry(
        &self,
        kubelets: &dyn Kubelets,
        pass: Pass,
        progress: Report<'_>,
    ) -> Result<(PassSummary, Option<Position>), MirrorError> {
        let started = Instant::now();
        let located = self.ask_target(kubelets, Action::Locate, &[]).await?;
        let position = match parse::<Draft>(&self.target_node, &located)?.0 {
            Draft::Complete => return Ok((PassSummary::default(), None)),
            Draft::Expects(position) => Some(position),
            Draft::Missing => None,
        };
        let mut current = match self.read(kubelets, position, pass).await {
            // The source was restarted, so it does not know what the draft has.
            Err(MirrorError::OutOfStep { .. }) => self.read(kubelets, None, pass).await?,
            other => other?,
        };

        let mut sent_bytes = 0;
        loop {
            let (batch, data) = current;
            let next = batch.position.next();
            let write = self.ask_target(kubelets, Action::Write { position: batch.position, bytes: self.bytes }, &data);
            sent_bytes += data.len() as u64;

            // A live pass that an earlier call has begun does not count as the last one.
            if batch.ends == Some(Pass::Last) || batch.ends == Some(pass) {
                write.await?;
                progress(batch.progress);
                return Ok((PassSummary { sent_bytes, duration: started.elapsed() }, Some(next)));
            }
            let (written, read) = futures_util::future::join(write, self.read(kubelets, Some(next), pass)).await;
            written?;
            current = read?;
            progress(batch.progress);

            if let Some(rate) = self.network_bytes_per_second.filter(|rate| *rate > 0 && pass == Pass::Live) {
                tokio::time::sleep_until(started + Duration::from_millis(sent_bytes.saturating_mul(1000) / rate)).await;
            }
        }
    }

    async fn read(
        &self,
        kubelets: &dyn Kubelets,
        position: Option<Position>,
        pass: Pass,
    ) -> Result<(Batch, Bytes), MirrorError> {
        loop {
            // The source waits before it says that the batch is not ready. The first of a stream always is.
            let answer = self.ask_source(kubelets, Action::Read { position, pass }).await?;
            if let (Some(batch), data) = parse::<Option<Batch>>(&self.source_node, &answer)? {
                return Ok((batch, data));
            }
        }
    }

    async fn ask_source(&self, kubelets: &dyn Kubelets, action: Action) -> Result<Bytes, MirrorError> {
        ask(kubelets, &self.source_node, Question::about(&self.id, &self.source_path, action, &[])).await
    }

    async fn ask_target(&self, kubelets: &dyn Kubelets, action: Action, data: &[u8]) -> Result<Bytes, MirrorError> {
        let request = Question::about(&self.id, &self.target_path, action, data);
        loop {
            match ask(kubelets, &self.target_node, request.clone()).await {
                // The target waits before it says so.
                Err(MirrorError::Verifying { .. }) => (),
                answer => return answer,
            }
        }
    }
}

/// Durably keeps pods from the directory, once none has it. The PersistentVolume must be held first: the node lifts the
/// fence for a pod whose volume, as the API server has it, names this directory and is not held.
pub async fn fence(kubelets: &dyn Kubelets, node: &str, path: &str, id: &str) -> Result<Fence, MirrorError> {
    let answer = ask(kubelets, node, Question::about(id, path, Action::Fence, &[])).await?;
    Ok(parse(node, &answer)?.0)
}

pub async fn unfence(kubelets: &dyn Kubelets, node: &str, path: &str, id: &str) -> Result<(), MirrorError> {
    ask(kubelets, node, Question::about(id, path, Action::Unfence, &[])).await.map(drop)
}

/// Lets the node erase the directory that `volume` had, in a day or when its disk runs short.
pub async fn retire(
    kubelets: &dyn Kubelets,
    node: &str,
    path: &str,
    volume: &str,
    replacement: wire::Replacement,
) -> Result<(), MirrorError> {
    let action = Action::Retire { volume: volume.into(), replacement };
    ask(kubelets, node, Question::about("", path, action, &[])).await.map(drop)
}

/// What tells the directory from a later one at its path; `None` if it is missing.
pub async fn identify(kubelets: &dyn Kubelets, node: &str, path: &str) -> Result<Option<String>, MirrorError> {
    let answer = ask(kubelets, node, Question::about("", path, Action::Identify, &[])).await?;
    Ok(parse(node, &answer)?.0)
}

/// Withdraws the node's permission to erase an old directory.
pub async fn keep_old(kubelets: &dyn Kubelets, node: &str, path: &str) -> Result<(), MirrorError> {
    ask(kubelets, node, Question::about("", path, Action::KeepOld, &[])).await.map(drop)
}

/// Lists the old directories on the file system of `path`. A node that answers this request also verifies its copies.
pub async fn old_directories(
    kubelets: &dyn Kubelets,
    node: &str,
    path: &str,
) -> Result<Vec<OldDirectory>, MirrorError> {
    let answer = ask(kubelets, node, Question::about("", path, Action::ListOld, &[])).await?;
    Ok(parse(node, &answer)?.0)
}

/// One state for each path. Does not measure their use.
pub async fn inspect(
    kubelets: &dyn Kubelets,
    node: &str,
    paths: &[String],
) -> Result<Vec<DirectoryState>, MirrorError> {
    let mut states = Vec::new();
    for paths in paths.chunks(wire::INSPECTED_MAX) {
        let request = wire::encode(&Inspect { paths: paths.to_vec(), measure: false }, &[]);
        let question = Question { route: wire::INSPECT_PATH, body: request.into() };
        let answer = ask(kubelets, node, question).await?;
        states.extend(parse::<Vec<DirectoryState>>(node, &answer)?.0);
    }
    Ok(states)
}

/// A request to a kubelet.
#[derive(Clone)]
struct Question {
    route: &'static str,
    body: Bytes,
}

impl Question {
    fn about(id: &str, path: &str, action: Action, data: &[u8]) -> Self {
        let body = wire::encode(&Request { id: id.into(), path: path.into(), action }, data).into();
        Self { route: wire::PATH, body }
    }
}

async fn ask(kubelets: &dyn Kubelets, node: &str, question: Question) -> Result<Bytes, MirrorError> {
    match tokio::time::timeout(REQUEST_TIMEOUT, kubelets.ask(node, question.route, question.body)).await {
        Ok(answer) => answer.map_err(|status| MirrorError::of(node, status)),
        Err(_) => Err(MirrorError::Unavailable { node: node.into(), message: "the kubelet does not answer".into() }),
    }
}

fn parse<T: DeserializeOwned>(node: &str, answer: &Bytes) -> Result<(T, Bytes), MirrorError> {
    match wire::decode(answer) {
        Ok((head, data)) => Ok((head, answer.slice_ref(data))),
        Err(error) => Err(MirrorError::Unavailable { node: node.into(), message: format!("invalid answer: {error}") }),
    }
}

#[cfg(test)]
mod tests;
