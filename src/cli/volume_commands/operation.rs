//! Creates backups, restores and moves, and follows them to their end, also across a restart of the server.

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::api::{self, Api, POLL_INTERVAL};
use super::{inventory, source, text};
use skiff_admin::output::print;
use skiff_admin::sizes;
use skiff_config::volume::Named;
use skiff_object::{Kind, ObjectRef, Reason, Status, Timestamp, Tree};
use skiff_volume_api::backups::{
    BackupPhase, BackupSpec, BackupStatus, MoveSpec, Parts, Progress, RelocationPhase, RelocationStatus, RestoreSpec,
    VOLUME_BACKUP, VOLUME_MOVE, VOLUME_RESTORE, VolumeBackup, VolumeMove, VolumeRestore,
};

/// How long the API may fail without a break.
const OUTAGE_MAX: Duration = Duration::from_secs(600);
const CREATE_TIMEOUT: Duration = Duration::from_secs(30);
/// A line that wraps cannot be rewritten.
const LINE_CHARS_MAX: usize = 79;

pub struct Request {
    claim: Named,
    spec: Spec,
    annotations: BTreeMap<&'static str, String>,
}

enum Spec {
    Backup(BackupSpec),
    Restore(RestoreSpec),
    Move(MoveSpec),
}

pub struct Operation {
    request: Request,
    object: Named,
    /// The last line that was printed about it.
    shown: String,
}

#[derive(Debug, PartialEq)]
enum State {
    Running { phase: String, message: String, progress: Option<Progress> },
    Completed(String),
    Failed(String),
}

/// The last line of a terminal.
struct StatusLine {
    is_terminal: bool,
}

impl Request {
    pub fn backup(claim: &Named) -> Self {
        Self::new(claim, Spec::Backup(BackupSpec { claim_name: claim.name.clone(), forget: false }))
    }

    pub fn restore(claim: &Named, spec: RestoreSpec) -> Self {
        Self::new(claim, Spec::Restore(RestoreSpec { claim_name: claim.name.clone(), ..spec }))
    }

    pub(crate) fn restore_if_missing(claim: &Named) -> Self {
        Self::restore(claim, RestoreSpec { only_if_missing: true, ..RestoreSpec::default() })
    }

    pub(crate) fn moving(claim: &Named, spec: MoveSpec) -> Self {
        Self::new(claim, Spec::Move(MoveSpec { claim_name: claim.name.clone(), ..spec }))
    }

    /// Gives the object an annotation with the value `true`.
    pub(crate) fn with_flag(mut self, flag: Option<&'static str>) -> Self {
        self.annotations.extend(flag.map(|flag| (flag, "true".to_owned())));
        self
    }

    fn new(claim: &Named, spec: Spec) -> Self {
        Self { claim: claim.clone(), spec, annotations: BTreeMap::new() }
    }

    fn kind(&self) -> &'static Kind {
        match self.spec {
            Spec::Backup(_) => &VOLUME_BACKUP,
            Spec::Restore(_) => &VOLUME_RESTORE,
            Spec::Move(_) => &VOLUME_MOVE,
        }
    }

    /// The kind, as kubectl takes it.
    fn noun(&self) -> &'static str {
        match self.spec {
            Spec::Backup(_) => "volumebackup",
            Spec::Restore(_) => "volumerestore",
            Spec::Move(_) => "volumemove",
        }
    }

    /// Whether an existing object will do what this asks for.
    fn is_served_by(&self, object: &ObjectRef) -> bool {
        let meta = object.meta();
        let is_open = |status: &RelocationStatus| status.phase < RelocationPhase::Completed;
        // Those that the leader has created have such a mark. Retention applies to them, or their data is old.
        let is_marked =
            meta.labels.keys().chain(meta.annotations.keys()).any(|key| key.starts_with("volume.skiff.io/"));

        let fits = match &self.spec {
            // One that has begun may lack what was written before this command.
            Spec::Backup(spec) => VolumeBackup::read(object)
                .is_ok_and(|it| it.spec == *spec && it.status.phase == BackupPhase::Pending && !is_marked),
            Spec::Restore(spec) => VolumeRestore::read(object).is_ok_and(|it| it.spec == *spec && is_open(&it.status)),
            Spec::Move(spec) => VolumeMove::read(object).is_ok_and(|it| it.spec == *spec && is_open(&it.status)),
        };
        fits && !meta.is_deleting() && self.annotations.keys().all(|name| meta.annotation(name).is_some())
    }

    /// Returns the name of the object. That is chosen here, so that a repeated request cannot restore twice.
    async fn create(&self, api: &Api) -> Result<String, Status> {
        let stem = format!("{:.40}", self.claim.name);
        let name = format!("{}-{:x}", stem.trim_end_matches(['.', '-']), api::now().as_nanos() / 1_000);
        let spec: Value = match &self.spec {
            Spec::Backup(spec) => json!(spec),
            Spec::Restore(spec) => json!(spec),
            Spec::Move(spec) => json!(spec),
        };
        let mut tree =
            json!({"metadata": {"namespace": self.claim.namespace, "name": name}, "spec": without_defaults(spec)});
        if !self.annotations.is_empty() {
            tree["metadata"]["annotations"] = json!(self.annotations);
        }

        let deadline = Instant::now() + CREATE_TIMEOUT;
        loop {
            match api.client.create(self.kind(), Tree::from(tree.clone())).await {
                Err(status) if is_outage(&status) && Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                Err(status) if !status.is(Reason::AlreadyExists) => return Err(status),
                _ => return Ok(name),
            }
        }
    }
}

/// Creates the objects, or attaches to those that exist. All before any is followed: volumes of one pod move together.
pub async fn start(api: &Api, requests: Vec<Request>) -> Result<Vec<Operation>> {
    let mut operations = Vec::new();
    for request in requests {
        let Request { claim, .. } = &request;
        let noun = request.noun();
        let existing = match api.list(request.kind(), &claim.namespace).await {
            // For a group that it lacks, a server answers in plain text, which has no reason.
            Err(status) if status.code() == Reason::NotFound.code() => {
                bail!("the cluster has no {noun}s: upgrade its servers")
            }
            existing => existing.with_context(|| format!("cannot list the {noun}s"))?,
        };

        let (name, verb) = match existing.iter().find(|object| request.is_served_by(object)) {
            Some(object) => (object.key().name().to_owned(), "attached to"),
            None => {
                (request.create(api).await.with_context(|| format!("cannot create a {noun} for {claim}"))?, "created")
            }
        };
        print(format!("{claim}: {verb} {noun}/{name}\n"))?;
        let object = Named { namespace: claim.namespace.clone(), name };
        operations.push(Operation { request, object, shown: String::new() });
    }
    Ok(operations)
}

/// Returns the claims whose operation has failed. Fails if it has to leave some running.
pub async fn follow(api: &Api, running: Vec<Operation>) -> Result<Vec<Named>> {
    follow_each(api, running, |_| Ok(())).await
}

/// Like [`follow`], and calls `completed` with each claim as soon as its operation has succeeded.
pub async fn follow_each(
    api: &Api,
    mut running: Vec<Operation>,
    completed: impl FnMut(&Named) -> Result<()>,
) -> Result<Vec<Named>> {
    let line = StatusLine { is_terminal: std::io::stderr().is_terminal() };
    let ended = tokio::select! {
        ended = poll(api, &mut running, &line, completed) => ended,
        _ = tokio::signal::ctrl_c() => Err(anyhow::anyhow!("interrupted")),
    };
    line.set("");

    if !running.is_empty() {
        eprintln!("This goes on in the cluster. To cancel it:");
    }
    for Operation { request, object, .. } in &running {
        eprintln!("  skiff kubectl -n {} delete {} {}", object.namespace, request.noun(), object.name);
    }
    ended
}

/// Removes each operation from `running` when it has ended.
async fn poll(
    api: &Api,
    running: &mut Vec<Operation>,
    line: &StatusLine,
    mut completed: impl FnMut(&Named) -> Result<()>,
) -> Result<Vec<Named>> {
    let total = running.len();
    let mut failed = Vec::new();
    let mut outage_start = None;

    while !running.is_empty() {
        let mut busy = None;
        let mut at = 0;
        while let Some(operation) = running.get_mut(at) {
            let state = match operation.state(api).await {
                Ok(state) => state,
                Err(status) => {
                    if outage_start.is_none() {
                        line.note(&format!("waiting for the server: {status}"));
                    }
                    if outage_start.get_or_insert_with(Instant::now).elapsed() > OUTAGE_MAX {
                        return Err(status).context("the server does not answer");
                    }
                    break;
                }
            };
            outage_start = None;

            let claim = operation.request.claim.clone();
            match state {
                State::Running { phase, message, progress } => {
                    operation.show(&phase, &message, line);
                    let amount = progress.map(text::progress);
                    if busy.is_none() || amount.is_some() {
                        busy = Some(format!("{claim}: {phase} {}", amount.unwrap_or_default()));
                    }
                    at += 1;
                    continue;
                }
                State::Completed(result) => {
                    completed(&claim)?;
                    line.set("");
                    print(format!("{claim}: {}\n", text::plain(&result)))?;
                    // The restore has succeeded, whether or not its backup can still be described.
                    match operation.caveats(api).await {
                        Ok(caveats) => print(text::warnings(&claim, &caveats))?,
                        Err(error) => line.note(&format!("{claim}: cannot describe its backup: {error:#}")),
                    }
                }
                State::Failed(why) => {
                    line.note(&format!("{claim}: failed: {why}"));
                    failed.push(claim);
                }
            }
            running.remove(at);
        }

        if !running.is_empty() {
            line.set(&format!("[{}/{total}] {}", total - running.len(), busy.unwrap_or_default()));
            sleep(POLL_INTERVAL).await;
        }
    }
    Ok(failed)
}

impl Operation {
    async fn state(&self, api: &Api) -> Result<State, Status> {
        let Some(object) = api.find(self.request.kind(), &self.object).await? else {
            return Ok(State::Failed(format!("the {} was deleted", self.request.noun())));
        };
        let state = match self.request.spec {
            Spec::Backup(_) => VolumeBackup::read(&object).map(|it| State::of_backup(&self.object.name, it.status)),
            Spec::Restore(_) | Spec::Move(_) => {
                Parts::<Value, RelocationStatus>::read(&object).map(|it| State::of_relocation(it.status, api::now()))
            }
        };
        Ok(state.unwrap_or_else(|error| State::Failed(format!("cannot read its status: {error}"))))
    }

    /// What the user has to know about a backup that the leader has chosen. One that the request names was announced.
    async fn caveats(&self, api: &Api) -> Result<Vec<String>> {
        let has_leader_chosen = match &self.request.spec {
            Spec::Backup(_) => false,
            Spec::Restore(spec) => spec.backup_name.is_empty(),
            Spec::Move(spec) => spec.from_backup && spec.backup_name.is_empty(),
        };
        if !has_leader_chosen {
            return Ok(Vec::new());
        }

        let object = api.client.get(self.request.kind(), &self.object.namespace, &self.object.name).await?;
        let name = Parts::<Value, RelocationStatus>::read(&object)?.status.backup_name;
        let claim = api.claim(&self.request.claim).await?;
        let backups = inventory::backups(api, &self.object.namespace).await?;
        let chosen = backups.iter().find(|backup| backup.name == name);
        Ok(chosen.map(|chosen| source::caveats(chosen, &backups, &claim, api::now())).unwrap_or_default())
    }

    /// Prints a change. A terminal has the phase in its last line, where a message would not fit.
    fn show(&mut self, phase: &str, message: &str, line: &StatusLine) {
        let claim = &self.request.claim;
        let text =
            if message.is_empty() { format!("{claim}: {phase}") } else { format!("{claim}: {phase}: {message}") };
        if text != self.shown && !(line.is_terminal && message.is_empty()) {
            line.note(&text);
        }
        self.shown = text;
    }
}

impl State {
    fn of_backup(name: &str, status: BackupStatus) -> Self {
        let BackupStatus { phase, message, progress, bytes, added_bytes, consistency, .. } = status;
        match phase {
            BackupPhase::Pending | BackupPhase::Running => {
                Self::Running { phase: format!("{phase:?}"), message, progress }
            }
            BackupPhase::Failed => Self::Failed(message),
            BackupPhase::Completed => {
                let mut parts =
                    vec![format!("backed up as {name}: {}, {} added", sizes::bytes(bytes), sizes::bytes(added_bytes))];
                parts.extend(consistency.map(|kind| format!("consistency {kind:?}")));
                parts.extend((!message.is_empty()).then_some(message));
                Self::Completed(parts.join("; "))
            }
        }
    }

    fn of_relocation(status: RelocationStatus, now: Timestamp) -> Self {
        let RelocationStatus { phase, message, progress, backup_name, data_time, .. } = status;
        match phase {
            RelocationPhase::Failed => Self::Failed(message),
            RelocationPhase::Completed => {
                let mut parts = vec!["completed".to_owned()];
                // The message names the node, the time of the data and a kept directory.
                parts.extend((!message.is_empty()).then_some(message));
                parts.extend(
                    data_time.map(|_| format!("the backup {backup_name} is {} old", text::age(data_time, now))),
                );
                Self::Completed(parts.join("; "))
            }
            _ => Self::Running { phase: format!("{phase:?}"), message, progress },
        }
    }
}

impl StatusLine {
    fn set(&self, text: &str) {
        if self.is_terminal {
            eprint!("\r\x1b[K{text:.LINE_CHARS_MAX$}");
        }
    }

    /// Prints a line that stays.
    fn note(&self, text: &str) {
        self.set("");
        eprintln!("{}", text::plain(text));
    }
}

/// Leaves out empty names and switches that are off, as a manifest would.
fn without_defaults(mut spec: Value) -> Value {
    if let Some(fields) = spec.as_object_mut() {
        // Without this switch, a volume stays what it is.
        let is_off = |name: &str, value: &Value| value.as_bool() == Some(false) && name != "replicated";
        fields.retain(|name, value| value.as_str() != Some("") && !is_off(name, value));
    }
    spec
}

fn is_outage(status: &Status) -> bool {
    matches!(
        status.reason,
        Reason::ServiceUnavailable | Reason::Timeout | Reason::ServerTimeout | Reason::TooManyRequests
    )
}

#[cfg(test)]
mod tests {
    use skiff_object::{Object, Revision};

    use super::*;

    fn serves(request: &Request, spec: Value, phase: &str) -> bool {
        let tree = json!({"metadata": {"name": "x"}, "spec": spec, "status": {"phase": phase}});
        request.is_served_by(&Object::new(
            request.kind().key("shop", "x"),
            Revision::default(),
            tree.to_string().into(),
        ))
    }

    #[test]
    fn a_command_attaches_only_to_what_it_would_create() {
        let claim = Named { namespace: "shop".into(), name: "db".into() };

        let to_b = Request::moving(&claim, MoveSpec { node_name: "b".into(), ..MoveSpec::default() });
        assert!(serves(&to_b, json!({"claimName": "db", "nodeName": "b"}), "Copying"));
        assert!(!serves(&to_b, json!({"claimName": "db", "nodeName": "b"}), "Failed"));
        assert!(!serves(&to_b, json!({"claimName": "db", "nodeName": "c"}), "Copying"));

        let backup = Request::backup(&claim);
        assert!(serves(&backup, json!({"claimName": "db"}), "Pending"));
        assert!(!serves(&backup, json!({"claimName": "db"}), "Running"));
    }

    #[test]
    fn the_result_of_a_restore_says_how_old_the_data_is() {
        let status = RelocationStatus {
            phase: RelocationPhase::Completed,
            backup_name: "b1".into(),
            data_time: Some(Timestamp::from_secs(0)),
            ..RelocationStatus::default()
        };
        let expected = "completed; the backup b1 is 30s old";
        assert_eq!(State::of_relocation(status, Timestamp::from_secs(30)), State::Completed(expected.into()));
    }
}
