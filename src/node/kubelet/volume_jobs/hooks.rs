//! Runs the commands that pods want before and after a backup.
//!
//! A post hook is recorded on disk before the pre hook of its pod begins, and run from there, so also after a restart.
//! The hooks of one namespace run one after the other, and those of different ones beside each other.
//! Errors never have a command's output: those who read them may have no right to exec.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::time::Duration;

use k8s_cri::v1::ContainerState;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::OwnedMutexGuard;
use tokio_util::sync::CancellationToken;

use super::writers::Writers;
use crate::context::Context;
use crate::pods::make::names::{CONTAINER_NAME, POD_UID};
use skiff_base::service::Scope;
use skiff_cri::client::CriError;
use skiff_object::StringMap;
use skiff_object::backup_hooks::{Hook, UNTRUSTED};
use skiff_pod::spec::NodePod;
use skiff_runtime::containerd::sessions;

/// In the kubelet's directory.
const RECORD: &str = "post-backup-hooks";
/// A hook delays the other backups of its namespace.
const TIMEOUT_MAX: Duration = Duration::from_secs(3600);

/// Annotation of a pod: with `true`, its pre hook alone makes the volume consistent. As an option of the hook, it can be
/// changed only by those who may exec into the pod.
const REPLACES_FREEZE: &str = "volume.skiff.io/pre-backup-replaces-freeze";

/// Held while the record is rewritten.
static RECORD_LOCK: Mutex<()> = Mutex::new(());

#[derive(Debug, thiserror::Error)]
pub(super) enum HookError {
    #[error("the {hook} has exited with code {code}")]
    Exit { hook: String, code: i32 },
    #[error("the {hook} cannot run: the container is not running")]
    NotRunning { hook: String },
    #[error("the {hook} cannot run: the container runtime does not answer")]
    Runtime { hook: String },
    #[error("the {hook} has not started, or not ended within {seconds}s; see skiff's log on the node")]
    Unfinished { hook: String, seconds: u64 },
    #[error("cannot use the record of post-backup hooks: {0}")]
    Record(io::Error),
}

/// What the pre hooks have done for a backup, from the least to the most. The pod with the least counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Preparation {
    /// A pod has no hook, or its hook has not succeeded.
    Incomplete,
    /// The hooks have succeeded, but the pods go on writing.
    Done,
    /// The files can be read as they are. That is also so without pods.
    ReplacesFreeze,
}

impl Preparation {
    /// Returns what a successful pre hook has done, according to the annotations of its pod.
    fn by_hook(annotations: &StringMap) -> Self {
        if annotations.get(REPLACES_FREEZE) == Some("true") { Self::ReplacesFreeze } else { Self::Done }
    }
}

/// A hook of one pod.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Command {
    /// For messages.
    title: String,
    /// Empty in a record of version 0.3.
    #[serde(default)]
    namespace: String,
    pod_uid: String,
    container: String,
    arguments: Vec<String>,
    timeout_seconds: u64,
}

impl Command {
    fn new(phase: &str, pod: &NodePod, hook: Hook) -> Self {
        let first = || pod.spec.containers.first().map(|container| container.name.clone());
        let container = hook.container.or_else(first).unwrap_or_default();
        Self {
            title: format!("{phase}-backup hook in container {container:?} of pod {}", pod.name()),
            namespace: pod.namespace().to_owned(),
            pod_uid: pod.uid().to_owned(),
            container,
            arguments: hook.command,
            // To the runtime, 0 is no limit.
            timeout_seconds: hook.timeout.min(TIMEOUT_MAX).as_secs().max(1),
        }
    }

    async fn run(&self, ctx: &Context) -> Result<(), HookError> {
        let hook = self.title.clone();
        let log = |error: CriError| tracing::warn!(%error, hook = self.title, "cannot run a backup hook");

        let labels = StringMap::from([(POD_UID, &self.pod_uid), (CONTAINER_NAME, &self.container)]);
        let Ok(containers) = ctx.cri.containers(&labels).await.map_err(log) else {
            return Err(HookError::Runtime { hook });
        };
        let running = containers.iter().find(|container| container.state == ContainerState::ContainerRunning as i32);
        let Some(running) = running else { return Err(HookError::NotRunning { hook }) };

        let seconds = self.timeout_seconds;
        let command = ctx.cri.exec_sync(&running.id, &self.arguments, Duration::from_secs(seconds));
        match sessions::during(command).await.map_err(log) {
            Ok(done) if done.exit_code == 0 => Ok(()),
            Ok(done) => Err(HookError::Exit { hook, code: done.exit_code }),
            Err(()) => Err(HookError::Unfinished { hook, seconds }),
        }
    }
}

/// Runs the pre hook of each pod. Whatever it returns, [`run_post`] has to follow.
pub(super) async fn run_pre(
    ctx: &Context,
    writers: &Writers,
    stop: &CancellationToken,
    warnings: &mut Vec<String>,
) -> Result<Preparation, HookError> {
    let mut preparation = Preparation::ReplacesFreeze;
    for (pod, seen) in &writers.0 {
        if stop.is_cancelled() {
            return Ok(Preparation::Incomplete);
        }

        let annotations = &pod.metadata.annotations;
        let refusal = refusal(annotations);
        if let Some(why) = &refusal {
            warnings.push(format!("the hooks of pod {} did not run, since {why}", pod.name()));
        }
        if refusal.is_some() || seen.running().next().is_none() {
            preparation = Preparation::Incomplete;
            continue;
        }

        if let Some(post) = Hook::post(annotations) {
            let command = Command::new("post", pod, post);
            let record = ctx.paths.kubelet.join(RECORD);
            Scope::blocking(move || add(&record, command)).await.map_err(HookError::Record)?;
        }
        let Some(pre) = Hook::pre(annotations) else {
            preparation = Preparation::Incomplete;
            continue;
        };
        let continues_on_error = pre.continues_on_error;
        match Command::new("pre", pod, pre).run(ctx).await {
            Err(error) if continues_on_error => {
                warnings.push(error.to_string());
                preparation = Preparation::Incomplete;
            }
            Err(error) => return Err(error),
            Ok(()) => preparation = preparation.min(Preparation::by_hook(annotations)),
        }
    }
    Ok(preparation)
}

/// Why the hooks of a pod with these annotations must not run.
fn refusal(annotations: &StringMap) -> Option<String> {
    let hook = Hook::pre(annotations).or_else(|| Hook::post(annotations))?;
    if annotations.contains_key(UNTRUSTED) {
        return Some(format!(
            "a user who may not exec into it has changed them: check them, and remove its annotation {UNTRUSTED}"
        ));
    }
    // A common hook for Velero. restic's cache is usually on that file system, so the post hook would never come.
    let freezes = hook.command.iter().any(|word| word.contains("fsfreeze"));
    freezes.then(|| "fsfreeze would stop all that shares the file system of a local volume".to_owned())
}

pub(super) fn are_owed(ctx: &Context) -> bool {
    ctx.paths.kubelet.join(RECORD).exists()
}

/// Runs the post hooks of the backups that the last process did not finish.
pub(super) async fn recover(ctx: &Context) {
    let record = ctx.paths.kubelet.join(RECORD);
    // The next backup reports a record that cannot be read.
    let owed = Scope::blocking(move || read(&record)).await.unwrap_or_default();
    let namespaces = BTreeSet::from_iter(owed.into_iter().map(|command| command.namespace));

    let never = CancellationToken::new();
    futures_util::future::join_all(namespaces.iter().map(|namespace| settle(ctx, namespace, &never))).await;
}

/// Waits until no hook of the namespace runs or is owed, which might undo a new pre hook. `None` if `stop` comes first.
pub(super) async fn take_turn(ctx: &Context, namespace: &str, stop: &CancellationToken) -> Option<OwnedMutexGuard<()>> {
    // A hook without a namespace may be of this one.
    drop(settle(ctx, "", stop).await?);
    settle(ctx, namespace, stop).await
}

async fn settle(ctx: &Context, namespace: &str, stop: &CancellationToken) -> Option<OwnedMutexGuard<()>> {
    let key = format!("{RECORD}/{namespace}");
    let turn = stop.run_until_cancelled(ctx.volumes.volume_locks.lock(&key)).await?;
    for error in run_post(ctx, namespace).await {
        tracing::warn!(%error, "cannot finish the hooks of an interrupted backup; check the pod");
    }
    Some(turn)
}

/// Runs the recorded hooks of a namespace, the last one first. Those that the runtime was not there for stay recorded.
pub(super) async fn run_post(ctx: &Context, namespace: &str) -> Vec<HookError> {
    let record = ctx.paths.kubelet.join(RECORD);
    let path = record.clone();
    let owed = match Scope::blocking(move || read(&path)).await {
        Ok(owed) => owed,
        Err(error) => return vec![HookError::Record(error)],
    };

    let mut errors = Vec::new();
    for command in owed.into_iter().rev().filter(|command| command.namespace == namespace) {
        let result = command.run(ctx).await;
        if !matches!(result, Err(HookError::Runtime { .. })) {
            let record = record.clone();
            errors.extend(Scope::blocking(move || strike(&record, &command)).await.err().map(HookError::Record));
        }
        errors.extend(result.err());
    }
    errors
}

fn add(record: &Path, command: Command) -> io::Result<()> {
    let _alone = RECORD_LOCK.lock();
    let mut owed = read(record)?;
    owed.push(command);
    write(record, &owed)
}

fn strike(record: &Path, command: &Command) -> io::Result<()> {
    let _alone = RECORD_LOCK.lock();
    let mut owed = read(record)?;
    owed.retain(|other| other != command);
    write(record, &owed)
}

fn read(record: &Path) -> io::Result<Vec<Command>> {
    let text = skiff_base::fs::read_if_exists(record).map_err(|error| error.into_parts().2)?;
    // Nothing can be run from a damaged record, and it must not fail all later backups.
    Ok(text.and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default())
}

fn write(record: &Path, owed: &[Command]) -> io::Result<()> {
    let written = match owed {
        [] => skiff_base::fs::remove_if_exists(record),
        owed => skiff_base::fs::write_atomic(record, &serde_json::to_vec(owed)?, 0o600),
    };
    written.map_err(|error| error.into_parts().2)
}

#[cfg(test)]
mod tests {
    use k8s_cri::v1::{Container, ExecSyncRequest, ExecSyncResponse, ListContainersRequest, ListContainersResponse};
    use prost::Message;
    use tokio::sync::mpsc;

    use super::*;
    use crate::pods::manager::Pods;
    use crate::server::Server;
    use crate::testing::{DEADLINE, TestNode};

    #[test]
    fn untrusted_hooks_and_fsfreeze_do_not_run() {
        const PRE: &str = "pre.hook.backup.velero.io/command";
        assert_eq!(refusal(&StringMap::from([(PRE, "sync")])), None);
        assert_eq!(refusal(&StringMap::from([(UNTRUSTED, "true")])), None);

        let untrusted = StringMap::from([("volume.skiff.io/post-backup", "sync"), (UNTRUSTED, "true")]);
        assert!(refusal(&untrusted).unwrap().contains("may not exec"));
        let freezing = StringMap::from([(PRE, r#"["/sbin/fsfreeze", "--freeze", "/data"]"#)]);
        assert!(refusal(&freezing).unwrap().contains("fsfreeze"));
    }

    #[test]
    fn a_hook_replaces_the_freeze_only_on_the_word_of_one_who_may_exec() {
        let with = |value: &str| Preparation::by_hook(&StringMap::from([(REPLACES_FREEZE, value)]));
        assert_eq!([with("true"), with("yes")], [Preparation::ReplacesFreeze, Preparation::Done]);
        assert_eq!(Preparation::by_hook(&StringMap::default()), Preparation::Done);
        assert!(skiff_object::backup_hooks::is_hook_key(REPLACES_FREEZE));
    }

    #[test]
    fn the_next_process_finds_the_post_hook_with_its_container_and_a_limit() {
        let text = r#"{
            "metadata": {"name": "db", "uid": "u", "annotations": {
                "post.hook.backup.velero.io/command": "unlock", "post.hook.backup.velero.io/timeout": "1ms"}},
            "spec": {"containers": [{"name": "first"}, {"name": "second"}]}}"#;
        let pod = NodePod::parse(text.as_bytes()).unwrap();
        let command = Command::new("post", &pod, Hook::post(&pod.metadata.annotations).unwrap());
        assert!(command.container == "first" && command.timeout_seconds == 1);

        let dir = tempfile::tempdir().unwrap();
        let record = dir.path().join(RECORD);
        add(&record, command.clone()).unwrap();
        let foreign = Command { namespace: "other".into(), ..command.clone() };
        add(&record, foreign.clone()).unwrap();
        strike(&record, &foreign).unwrap();
        assert_eq!(read(&record).unwrap(), std::slice::from_ref(&command));

        strike(&record, &command).unwrap();
        assert!(!record.exists());
    }

    fn owe(node: &TestNode, namespace: &str, program: &str) {
        let command = Command {
            title: program.into(),
            namespace: namespace.into(),
            pod_uid: "u".into(),
            container: "db".into(),
            arguments: vec![program.into()],
            timeout_seconds: 30,
        };
        add(&node.ctx.paths.kubelet.join(RECORD), command).unwrap();
    }

    /// A node on which the container `db` of the pod `u` runs, and the programs that are executed in it.
    async fn node_with_database() -> (TestNode, mpsc::UnboundedReceiver<String>) {
        let (sender, executed) = mpsc::unbounded_channel();
        let node = TestNode::new(Vec::new(), move |method, request| match method {
            "ListContainers" => {
                let labels = ListContainersRequest::decode(request).unwrap().filter.unwrap().label_selector;
                let container = |(state, id): (ContainerState, String)| Container {
                    id,
                    state: state.into(),
                    ..Container::default()
                };
                let running = format!("{}/{}", labels[POD_UID], labels[CONTAINER_NAME]);
                let states =
                    [(ContainerState::ContainerExited, "old".into()), (ContainerState::ContainerRunning, running)];
                Ok(ListContainersResponse { containers: states.map(container).into() }.encode_to_vec())
            }
            "ExecSync" => {
                let ExecSyncRequest { container_id, cmd, .. } = ExecSyncRequest::decode(request).unwrap();
                assert_eq!(container_id, "u/db");
                sender.send(cmd.concat()).unwrap();
                Ok(ExecSyncResponse { exit_code: (cmd == ["false"]).into(), ..Default::default() }.encode_to_vec())
            }
            _ => Ok(Vec::new()),
        });
        (node.await, executed)
    }

    #[tokio::test]
    async fn the_next_process_runs_each_owed_post_hook_once_and_the_last_one_first() {
        let (node, mut executed) = node_with_database().await;
        for (namespace, program) in [("shop", "unlock"), ("shop", "false"), ("bank", "bank"), ("", "of 0.3")] {
            owe(&node, namespace, program);
        }
        recover(&node.ctx).await;

        let mut programs = Vec::from_iter(std::iter::from_fn(|| executed.try_recv().ok()));
        // Namespaces run beside each other.
        programs.sort_by_key(|program| ["bank", "of 0.3"].iter().position(|other| other == program));
        assert_eq!(programs, ["false", "unlock", "bank", "of 0.3"]);
        assert!(!are_owed(&node.ctx));
    }

    #[tokio::test]
    async fn a_post_hook_stays_owed_while_the_runtime_does_not_answer() {
        let node = TestNode::new(Vec::new(), |_, _| Err(tonic::Status::unavailable("starting"))).await;
        owe(&node, "shop", "unlock");
        recover(&node.ctx).await;
        assert!(are_owed(&node.ctx));
    }

    #[tokio::test]
    async fn a_new_server_runs_an_owed_post_hook_without_being_asked() {
        let (node, mut executed) = node_with_database().await;
        owe(&node, "shop", "unlock");

        let _server = Server::new(
            node.ctx.clone(),
            Pods::new(&node.scope, node.ctx.clone()),
            &node.scope,
            std::sync::Arc::new(crate::testing::NoServer),
        );
        assert_eq!(tokio::time::timeout(DEADLINE, executed.recv()).await.unwrap().unwrap(), "unlock");
    }
}
