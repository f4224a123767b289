//! Cluster status as seen by one server, for operators.

use std::time::Duration;

/// The status of one server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    pub id: u64,
    pub leader: Option<u64>,
    pub term: u64,
    /// The last entry in the log, and the last one applied.
    pub last_index: u64,
    pub applied_index: u64,
    pub members: Vec<MemberStatus>,
}

/// What a server knows about a member, which may be itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberStatus {
    pub id: u64,
    pub is_voter: bool,
    /// The last entry known to be in its log; only the leader knows it.
    pub matched: Option<u64>,
    /// It is receiving a snapshot.
    pub is_restoring: bool,
    /// Time since the last message from it.
    pub heard_ago: Option<Duration>,
}
