//! The problems that the other servers and witnesses have found on their own machines, and the clocks that differ.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use super::credentials::{self, Authorities};
use super::problems::{NO_LEADER, REJECTED};
use super::report::{Problem, Server, ServerState};
use skiff_cluster::cluster::{ClusterServer, HEALTH, Member};
use skiff_object::time::human_duration;
use skiff_object::{ObjectRef, Timestamp, TreePath};

pub const SETTINGS_DIFFER: &str = "SettingsDiffer";
/// A member that is slower is left out, so that the report is not late.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// A member that Raft does not hear may only have a hung disk. A dead one must not delay the report much.
const SILENT_ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
/// This is far more than a slow request takes.
const CLOCK_SKEW_MAX_SECS: i64 = 120;

/// The settings that should be the same on all servers, by name.
pub type Fingerprints = BTreeMap<String, String>;

/// The answer to [`HEALTH`].
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Described {
    pub time: Timestamp,
    pub problems: Vec<Problem>,
    /// A server of 0.5 cannot read an answer without this field.
    pub sends_alerts: bool,
    /// Witnesses and the previous release have none.
    pub settings: Option<Fingerprints>,
    /// The previous release does not say.
    pub authorities: Option<Authorities>,
}

pub struct Answer {
    name: String,
    ahead_secs: i64,
    problems: Vec<Problem>,
    settings: Option<Fingerprints>,
    authorities: Option<Authorities>,
}

/// Asks all other members at once. `servers` says which of them are down.
pub async fn ask(server: &ClusterServer, servers: &[Server]) -> Vec<Answer> {
    let is_up = |member: &Member| servers.iter().any(|it| it.name == member.name && it.state != ServerState::Down);
    let timeout = |member: &Member| if is_up(member) { ANSWER_TIMEOUT } else { SILENT_ANSWER_TIMEOUT };

    let members = server.peer_client.directory().all();
    let others = members.iter().filter(|member| member.number() != server.api.store.id());
    join_all(others.map(|member| ask_one(server, member, timeout(member)))).await.into_iter().flatten().collect()
}

async fn ask_one(server: &ClusterServer, member: &Member, timeout: Duration) -> Option<Answer> {
    let body = server.peer_client.post_to(&member.address, HEALTH, Bytes::new(), timeout).await.ok()?;
    let Described { time, problems, settings, authorities, .. } = serde_json::from_slice(&body).ok()?;
    let ahead_secs = time.as_secs() - server.api.now().as_secs();
    Some(Answer { name: member.name.clone(), ahead_secs, problems, settings, authorities })
}

/// Leaves out what is `known`, such as the expiry of a CA that all members share.
pub fn problems(answers: Vec<Answer>, known: &[Problem]) -> Vec<Problem> {
    // The list of servers says who is outside the quorum.
    let is_new = |problem: &Problem| {
        ![NO_LEADER, REJECTED].contains(&problem.reason.as_str())
            && known.iter().all(|it| it.message != problem.message)
    };

    let mut found = Vec::new();
    for Answer { name, problems, .. } in answers {
        found.extend(problems.into_iter().filter(is_new).map(|problem| problem.on("server", &name)));
    }
    found
}

/// Names the settings in which servers differ from the server `own`, which has `settings`.
pub fn of_settings(answers: &[Answer], own: &str, settings: &Fingerprints) -> Option<Problem> {
    let mut flags = BTreeSet::new();
    let mut servers = BTreeSet::new();
    for (server, other) in answers.iter().filter_map(|it| Some((it.name.as_str(), it.settings.as_ref()?))) {
        for name in settings.keys().chain(other.keys()).filter(|name| settings.get(*name) != other.get(*name)) {
            flags.insert(format!("--{name}"));
            servers.insert(server);
        }
    }

    let flags = Vec::from_iter(flags).join(", ");
    let servers = Vec::from_iter(servers).join(", ");
    let message = format!("{own} differs from {servers} in {flags}, so it matters which server answers or leads");
    let remedy = "Give all servers the same flags and files, and restart them one at a time.";
    (!flags.is_empty()).then(|| Problem::warning(SETTINGS_DIFFER, message, remedy))
}

/// Names the members that have missed a step of a rotation, which this server with the authorities `own` has taken.
pub fn of_rotation(answers: &[Answer], own: &Authorities) -> Vec<Problem> {
    answers.iter().filter_map(|it| credentials::of_member(&it.name, it.authorities.as_ref()?, own)).collect()
}

/// Describes each member whose clock differs from that of the server `own`.
pub fn skews(answers: &[Answer], own: &str) -> Vec<String> {
    let of_server = |it: &Answer| skew(&format!("server {}", it.name), it.ahead_secs, &format!("server {own}"));
    answers.iter().filter_map(of_server).collect()
}

/// A node's Lease has two times of one write: the node's in `renewTime`, and its server's in `managedFields`.
pub fn skew_of_lease(lease: &ObjectRef) -> Option<String> {
    let tree = lease.tree();
    let of_node = Timestamp::parse(tree.text("spec.renewTime"))?;
    let mut entries = tree.items("metadata.managedFields").iter();
    let entry = entries.find(|entry| entry.at("fieldsV1.f:spec.f:renewTime").is_some())?;
    let of_server = Timestamp::parse(entry.text("time"))?;
    skew(&format!("node {}", lease.key().name()), of_node.as_secs() - of_server.as_secs(), "its server")
}

/// One wrong clock of a server makes all others differ, so all `skews` are one problem.
pub fn of_clocks(skews: &[String]) -> Option<Problem> {
    let more = if skews.len() > 1 { format!(", and {} more clocks differ", skews.len() - 1) } else { String::new() };
    let remedy = "Set the wrong clock, and keep it right with NTP. Tokens, certificates and schedules depend on it.";
    Some(Problem::warning("ClocksDiffer", format!("{}{more}", skews.first()?), remedy))
}

fn skew(machine: &str, ahead_secs: i64, reference: &str) -> Option<String> {
    let direction = if ahead_secs > 0 { "ahead of" } else { "behind" };
    let secs = ahead_secs.abs();
    (secs > CLOCK_SKEW_MAX_SECS)
        .then(|| format!("the clock of {machine} is {} {direction} that of {reference}", human_duration(secs)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::tree::json;
    use skiff_object::{Key, Object, Revision};

    #[test]
    fn a_lease_shows_a_wrong_clock_however_old_it_is() {
        let skew = |renewed: &str| {
            let other = json!({"time": "2001-01-01T00:00:00Z", "fieldsV1": {"f:metadata": {}}});
            let own = json!({"time": "2020-01-01T12:00:00Z", "fieldsV1": {"f:spec": {"f:renewTime": {}}}});
            let lease = json!({"metadata": {"managedFields": [other, own]}, "spec": {"renewTime": renewed}});
            skew_of_lease(&Object::new(Key::of("leases", "ns", "a"), Revision(1), lease.to_string().into()))
        };
        assert_eq!(skew("2020-01-01T11:59:30.000000Z"), None);
        assert_eq!(
            skew("2020-01-01T11:30:00.000000Z").unwrap(),
            "the clock of node a is 30m behind that of its server"
        );
    }

    #[test]
    fn a_setting_that_one_server_lacks_or_has_otherwise_is_named() {
        let of = |pairs: &[(&str, &str)]| pairs.iter().map(|(name, it)| ((*name).into(), (*it).into())).collect();
        let message = |settings| {
            let other = Answer { name: "b".into(), ahead_secs: 0, problems: Vec::new(), settings, authorities: None };
            of_settings(&[other], "a", &of(&[("x", "1"), ("y", "1")])).map(|problem| problem.message)
        };
        assert_eq!([message(None), message(Some(of(&[("x", "1"), ("y", "1")])))], [None, None]);
        assert!(
            message(Some(of(&[("y", "2"), ("z", "1")]))).unwrap().starts_with("a differs from b in --x, --y, --z,")
        );
    }

    #[test]
    fn a_problem_that_all_members_share_is_listed_once() {
        let shared = || Problem::warning("CertificateExpiring", "the CA expires", "");
        let theirs =
            vec![shared(), Problem::error(NO_LEADER, "none", ""), Problem::error("DiskFull", "it is full", "")];
        let found = problems(
            vec![Answer { name: "w".into(), ahead_secs: 0, problems: theirs, settings: None, authorities: None }],
            &[shared()],
        );
        let found = Vec::from_iter(found.iter().map(|it| (it.subject.as_str(), it.message.as_str())));
        assert_eq!(found, [("server/w", "on server w, it is full")]);
    }
}
