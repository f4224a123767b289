//! What objects do not tell: where pods listen, what containers wrote, and what the API server refuses them.
//!
//! A diagnosis returns [`Questions`] for the nodes. The caller may answer any of them, and diagnose again.

use std::collections::HashMap;
use std::net::SocketAddr;

use skiff_object::ObjectRef;

/// Reading the sockets of a pod costs its node up to 10 ms.
const SOCKET_QUESTIONS_MAX: usize = 50;
/// The limit applies to failed containers and to ready containers separately.
const LOG_QUESTIONS_MAX: usize = 20;
pub const RECENT_LOG_SECS: i64 = 150;

#[derive(Default)]
pub struct Observed {
    /// By the UID of the pod.
    pub sockets: HashMap<String, Sockets>,
    /// The last lines of each log.
    pub logs: HashMap<Log, String>,
    /// The message with which the API server keeps refusing a pod, by the pod's UID.
    pub refusals: HashMap<String, String>,
}

/// The addresses at which a pod accepts requests.
#[derive(Default)]
pub struct Sockets {
    pub tcp: Vec<SocketAddr>,
    pub udp: Vec<SocketAddr>,
}

/// The output of one run of a container.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Log {
    pub pod_uid: String,
    pub container: String,
    pub lines: Lines,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Lines {
    Last,
    LastOfPreviousRun,
    /// The last ones, as far as they are from the past [`RECENT_LOG_SECS`].
    Recent,
}

#[derive(Debug, Default)]
pub struct Questions {
    pub sockets: Vec<ObjectRef>,
    pub logs: Vec<(ObjectRef, Log)>,
    /// There would have been more than the limits allow.
    pub are_cut_short: bool,
}

impl Questions {
    pub(crate) fn ask_sockets(&mut self, pod: &ObjectRef) {
        if self.sockets.iter().any(|asked| asked.key() == pod.key()) {
            return;
        }
        if self.sockets.len() < SOCKET_QUESTIONS_MAX {
            self.sockets.push(pod.clone());
        } else {
            self.are_cut_short = true;
        }
    }

    pub(crate) fn ask_log(&mut self, pod: &ObjectRef, log: &Log) {
        if self.logs.iter().all(|(_, asked)| asked != log) && self.find_room(log.lines) {
            self.logs.push((pod.clone(), log.clone()));
        }
    }

    /// Returns whether one more such log fits, and records it if none does.
    fn find_room(&mut self, lines: Lines) -> bool {
        let is_alike = |other: Lines| (other == Lines::Recent) == (lines == Lines::Recent);
        let has_room = self.logs.iter().filter(|(_, asked)| is_alike(asked.lines)).count() < LOG_QUESTIONS_MAX;
        self.are_cut_short |= !has_room;
        has_room
    }
}
