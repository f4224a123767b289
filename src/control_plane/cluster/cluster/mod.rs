//! The servers of a cluster: how they find and call each other, and how one joins.
//!
//! Servers are identified by their Raft member ID. The address of each is in a `members.skiff.io` object, which no API
//! serves; a server updates its own when its address changes. Every request between servers carries the sender's
//! address, so that a server that moved is found again by those it calls.

mod beacon;
mod departures;
mod failover;
mod gate;
mod join;
mod join_members;
mod leader_forwarder;
mod member_directory;
mod peer_client;
pub(crate) mod peer_discovery;
mod removal;
mod serve;
mod version;
mod witness;

use serde::{Deserialize, Serialize};

pub use failover::failover_obstacle;
pub use gate::Feature;
pub(crate) use join::JoinServerRequest;
pub use join::{Prepared, prepare};
pub use join_members::join_members;
pub use leader_forwarder::RemoteLeader;
pub use member_directory::MemberDirectory;
pub use peer_client::{MemberHealth, PeerClient};
pub use peer_discovery::last_known;
pub use serve::{ClusterServer, SealedWithToken, parse_body};
pub use witness::WitnessServer;

pub const SERVER: &str = "/v1-skiff/server";
const MEMBER: &str = "/v1-skiff/member";
const HELLO: &str = "/v1-skiff/hello";
const MESSAGES: &str = "/v1-skiff/store/messages";
const RENEWALS: &str = "/v1-skiff/store/renewals";
const STATE: &str = "/v1-skiff/store/state";
pub const MEMBERS: &str = "/v1-skiff/members";
/// A server or witness answers with its time and its own problems.
pub const HEALTH: &str = "/v1-skiff/member/health";
pub const REMOVE: &str = "/v1-skiff/members/remove";
pub const PROMOTE: &str = "/v1-skiff/members/promote";
pub const ROTATE_TOKEN: &str = "/v1-skiff/token/rotate";

/// Headers with the sender's member ID in hex and its address.
const FROM: &str = "x-skiff-member";
const ADDRESS: &str = "x-skiff-address";
/// Header with the sender's version.
const VERSION: &str = skiff_base::version::HEADER;

/// A server that has not responded for this long is reported as down.
pub const AWAY_MS: u64 = 3_000;

/// A server as stored in its member object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Member {
    /// Member ID in hex.
    pub id: String,
    /// Node name.
    pub name: String,
    /// `host:port`
    pub address: String,
    pub version: String,
    /// Names and addresses in its serving certificate. Servers of earlier versions record none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub sans: Vec<String>,
    /// Votes and stores the log, serves no API.
    pub is_witness: bool,
    /// Runs no node, so the deletion of a Node with its name does not concern it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_agentless: bool,
    /// Removed from the cluster. It cannot come back with its old data.
    pub is_removed: bool,
}

impl Member {
    pub fn number(&self) -> u64 {
        u64::from_str_radix(&self.id, 16).unwrap_or_default()
    }
}

/// Request to add a server as a member.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct AddMemberRequest {
    #[serde(flatten)]
    member: Member,
    /// Previous member ID in hex, if the server lost data and has a new ID.
    #[serde(skip_serializing_if = "String::is_empty")]
    replaces: String,
}

/// A member as `skiff member` shows it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MemberView {
    #[serde(flatten)]
    pub member: Member,
    pub is_voter: bool,
    pub is_leader: bool,
    pub is_restoring: bool,
    /// It runs, but with a version that cannot be in this cluster.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_refused: bool,
    /// Log entries that it has not received; known to the leader only.
    pub behind: Option<u64>,
    pub heard_ago_ms: Option<u64>,
}

/// Selects a member by ID or name.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MemberSelector {
    pub member: String,
}

fn hex(id: u64) -> String {
    format!("{id:016x}")
}
