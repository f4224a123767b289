//! Reads the state of a pod from the runtime.

use std::path::Path;

use k8s_cri::v1::{ContainerState, ContainerStatus, NamespaceMode, PodSandboxState};

use super::make::mounts::MESSAGE_BYTES_MAX;
use super::make::names;
use super::seen::{Exit, Instance, Sandbox, Seen, State, User};
use crate::devices::records::Granted;
use skiff_base::beneath;
use skiff_cri::client::{Cri, CriResult};
use skiff_object::Timestamp;

/// Limits of `FallbackToLogsOnError`.
const FALLBACK_LINES_MAX: usize = 80;
const FALLBACK_BYTES_MAX: usize = 2048;

/// Reads all sandboxes and containers of a pod. Those that are listed in the state that they have in `before` are copied.
pub(crate) async fn look(cri: &Cri, uid: &str, before: &Seen) -> CriResult<Seen> {
    let labels = names::of_pod(uid);
    let mut seen = Seen::default();
    for listed in cri.sandboxes(&labels).await? {
        let attempt = listed.metadata.as_ref().map_or(0, |meta| meta.attempt);
        let is_ready = listed.state == PodSandboxState::SandboxReady as i32;
        if is_ready && let Some(known) = complete_sandbox(before, &listed.id) {
            seen.sandboxes.push(known.clone());
            continue;
        }

        let status = if is_ready { cri.sandbox(&listed.id).await? } else { None };
        let mut sandbox = Sandbox { id: listed.id, attempt, is_ready, ..Sandbox::default() };
        if let Some(status) = status {
            let namespaces = status.linux.and_then(|linux| linux.namespaces).and_then(|spaces| spaces.options);
            sandbox.on_host_network = namespaces.is_some_and(|spaces| spaces.network == NamespaceMode::Node as i32);
            sandbox.is_ready = status.state == PodSandboxState::SandboxReady as i32;
            if let Some(network) = status.network {
                let others = network.additional_ips.into_iter().map(|other| other.ip);
                sandbox.ips = std::iter::once(network.ip).chain(others).filter(|ip| !ip.is_empty()).collect();
            }
        }
        seen.sandboxes.push(sandbox);
    }
    for listed in cri.containers(&labels).await? {
        let known = before.instance(&listed.id).filter(|known| is_current(&known.state, listed.state()));
        if let Some(known) = known {
            seen.instances.push(known.clone());
        } else if let Some(status) = cri.container(&listed.id).await? {
            seen.instances.push(instance(status, listed.pod_sandbox_id));
        }
    }
    seen.end_stranded();
    seen.sort();
    Ok(seen)
}

/// What of `seen` cannot change any more. With that as `before`, [`look`] reads the status of everything else.
pub(super) fn only_exited(seen: &Seen) -> Seen {
    let instances = seen.instances.iter().filter(|instance| instance.exit().is_some()).cloned().collect();
    Seen { sandboxes: Vec::new(), instances }
}

/// The sandbox, if it was ready and had its network.
fn complete_sandbox<'a>(before: &'a Seen, id: &str) -> Option<&'a Sandbox> {
    let known = before.sandboxes.iter().find(|sandbox| sandbox.id == id)?;
    (known.is_ready && (known.on_host_network || !known.ips.is_empty())).then_some(known)
}

fn is_current(known: &State, listed: ContainerState) -> bool {
    match known {
        State::Exited(_) => true,
        State::Running { .. } => listed == ContainerState::ContainerRunning,
        State::Created | State::Unknown => false,
    }
}

fn instance(status: ContainerStatus, sandbox_id: String) -> Instance {
    let at = |nanos: i64| Timestamp::from_nanos(i128::from(nanos));
    let annotation = |name: &str| status.annotations.get(name).cloned().unwrap_or_default();
    let attempt = status.metadata.as_ref().map_or(0, |meta| meta.attempt);
    let state = match ContainerState::try_from(status.state) {
        Ok(ContainerState::ContainerCreated) => State::Created,
        Ok(ContainerState::ContainerRunning) => State::Running { started_at: at(status.started_at) },
        Ok(ContainerState::ContainerExited) => State::Exited(exit(&status)),
        _ => State::Unknown,
    };
    Instance {
        id: status.id.clone(),
        name: status.labels.get(names::CONTAINER_NAME).cloned().unwrap_or_default(),
        attempt,
        sandbox_id,
        state,
        created_at: at(status.created_at),
        image: status.image.as_ref().map(|image| image.image.clone()).unwrap_or_default(),
        image_id: status.image_ref.clone(),
        spec_hash: annotation(names::HASH),
        devices: Granted::of(&status.annotations),
        log_path: status.log_path,
        user: status.user.and_then(|user| user.linux).map(|linux| User {
            uid: linux.uid,
            gid: linux.gid,
            supplemental_groups: linux.supplemental_groups,
        }),
        recursive_read_only: status
            .mounts
            .into_iter()
            .filter(|mount| mount.recursive_read_only)
            .map(|mount| mount.container_path)
            .collect(),
    }
}

fn exit(status: &ContainerStatus) -> Exit {
    let at = |nanos: i64| Timestamp::from_nanos(i128::from(nanos));
    let reason = match (status.reason.as_str(), status.exit_code) {
        ("", 0) => "Completed".to_owned(),
        ("", _) => "Error".to_owned(),
        (reason, _) => reason.to_owned(),
    };
    let words = last_words(status);
    let message = match (status.message.is_empty(), words.is_empty()) {
        (false, false) => format!("{}: {words}", status.message),
        (false, true) => status.message.clone(),
        (true, _) => words,
    };
    Exit {
        code: status.exit_code,
        reason,
        message,
        started_at: (status.started_at > 0).then(|| at(status.started_at)),
        finished_at: at(status.finished_at),
    }
}

/// The termination message: from its file, or the end of the log with `FallbackToLogsOnError`.
fn last_words(status: &ContainerStatus) -> String {
    let inside = status.annotations.get(names::MESSAGE_PATH).map(String::as_str).unwrap_or_default();
    let mount = status.mounts.iter().find(|mount| !inside.is_empty() && mount.container_path == inside);
    let from_file = mount.map(|mount| read_end(Path::new(&mount.host_path))).unwrap_or_default();
    let policy = status.annotations.get(names::MESSAGE_POLICY).map(String::as_str);
    if from_file.is_empty() && policy == Some("FallbackToLogsOnError") && status.exit_code != 0 {
        return crate::logs::tail(&status.log_path, FALLBACK_LINES_MAX, FALLBACK_BYTES_MAX);
    }
    from_file
}

/// The last [`MESSAGE_BYTES_MAX`] bytes of a file. Symbolic links are not followed, since the file may be in a volume.
fn read_end(path: &Path) -> String {
    match beneath::open_file(path).and_then(|file| crate::logs::last_bytes(file, MESSAGE_BYTES_MAX as u64)) {
        Ok(content) => String::from_utf8_lossy(&content).into_owned(),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => String::new(),
        Err(error) => format!("Error on reading termination log {}: {error}", path.display()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_is_read_again_unless_it_still_runs() {
        let running = State::Running { started_at: Timestamp::UNIX_EPOCH };
        assert!(is_current(&running, ContainerState::ContainerRunning));
        assert!(!is_current(&running, ContainerState::ContainerExited));
        assert!(!is_current(&running, ContainerState::ContainerUnknown));
        assert!(!is_current(&State::Created, ContainerState::ContainerCreated));
    }

    #[test]
    fn a_sandbox_is_read_again_until_it_has_its_network_and_by_a_full_look() {
        let ready = Sandbox { id: "a".into(), is_ready: true, ..Sandbox::default() };
        let addressed = Sandbox { ips: vec!["10.0.0.2".into()], ..ready.clone() };
        let on_host = Sandbox { on_host_network: true, ..ready.clone() };
        let lost = Sandbox { is_ready: false, ..addressed.clone() };
        let all = [addressed, on_host, ready, lost].map(|one| Seen { sandboxes: vec![one], instances: Vec::new() });

        assert_eq!(all.each_ref().map(|seen| complete_sandbox(seen, "a").is_some()), [true, true, false, false]);
        assert_eq!(complete_sandbox(&only_exited(&all[0]), "a"), None);
    }

    #[test]
    fn the_end_of_a_message_counts_and_links_are_not_read() {
        let dir = tempfile::tempdir().unwrap();
        let (file, link) = (dir.path().join("message"), dir.path().join("link"));
        std::fs::write(&file, format!("{}the end", "x".repeat(MESSAGE_BYTES_MAX))).unwrap();
        std::os::unix::fs::symlink(&file, &link).unwrap();
        let text = read_end(&file);
        assert!(text.len() == MESSAGE_BYTES_MAX && text.ends_with("the end"));
        assert!(read_end(&link).starts_with("Error on reading termination log"));
        assert_eq!(read_end(&dir.path().join("missing")), "");
    }
}
