//! Queues: proposals to be appended, entries to be applied, and pending reads.

use std::collections::{BTreeMap, VecDeque};

use tokio::sync::oneshot;

use super::driver::RewriteReply;
use super::membership::{Change, ChangeError};
use super::status::Status;
use crate::ProposeError;
use crate::command::Outcome;
use crate::entry::EntryBuilder;
use crate::leases::LeaseWrite;
use crate::state::Position;

/// An entry is closed at this size; a single larger command still fits.
const ENTRY_BYTES_MAX: usize = 4 << 20;

pub(crate) type Answer = Result<Outcome, ProposeError>;
pub(crate) type Reply = oneshot::Sender<Answer>;

/// A queued command, encoded by the caller.
pub(crate) struct Proposal {
    pub encoded: Vec<u8>,
    pub volatile: bool,
    pub lease_write: Option<LeaseWrite>,
    pub reply: Reply,
}

/// Requests to the driver.
pub(crate) enum Input {
    Propose(Proposal),
    /// A consistent read.
    ConsistentRead(oneshot::Sender<Result<(), ProposeError>>),
    Change(Change, oneshot::Sender<Result<(), ChangeError>>),
    /// Rewrite all files with the current encryption settings.
    Rewrite(RewriteReply),
    /// Transfer leadership, if this server is the leader.
    TransferLeadership,
    Status(oneshot::Sender<Status>),
    Witnesses(Vec<u64>),
    ElectionTimeout(std::time::Duration),
}

/// Proposals from arrival to response.
#[derive(Default)]
pub(super) struct Queue {
    waiting: VecDeque<Proposal>,
    /// Proposals in the log that are not applied yet, by the index and term of their entry.
    proposed: BTreeMap<(u64, u64), Vec<Reply>>,
}

impl Queue {
    pub fn push(&mut self, proposal: Proposal) {
        self.waiting.push_back(proposal);
    }

    pub(crate) fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.proposed.is_empty()
    }

    /// Fills an entry with as many queued proposals as fit, and returns their callers.
    pub fn fill(&mut self, mut entry: EntryBuilder) -> (EntryBuilder, Vec<Reply>) {
        let mut replies = Vec::with_capacity(self.waiting.len());
        let waiting: usize = self.waiting.iter().map(|next| next.encoded.len()).sum();
        entry.reserve(waiting.min(ENTRY_BYTES_MAX));
        while let Some(next) = self.waiting.front() {
            if entry.ops > 0 && entry.len() + next.encoded.len() > ENTRY_BYTES_MAX {
                break;
            }
            let Some(next) = self.waiting.pop_front() else { break };
            entry.push(&next.encoded);
            replies.push(next.reply);
        }
        (entry, replies)
    }

    pub(crate) fn proposed(&mut self, position: Position, replies: Vec<Reply>) {
        self.proposed.insert((position.index, position.term), replies);
    }

    pub(crate) fn is_proposed(&self) -> bool {
        !self.proposed.is_empty()
    }

    /// The callers that wait for the entry at `position`, which is being applied. If another leader's entry has
    /// replaced a proposed one, that proposal has certainly failed.
    pub fn take(&mut self, position: Position) -> Vec<Reply> {
        let later = self.proposed.split_off(&(position.index + 1, 0));
        let decided = std::mem::replace(&mut self.proposed, later);
        let mut told = Vec::new();
        for ((index, term), replies) in decided {
            match index == position.index {
                true if term == position.term => told = replies,
                true => answer_all(replies, &ProposeError::NotLeader { leader: None }),
                false => answer_all(replies, &ProposeError::Unknown),
            }
        }
        told
    }

    /// A snapshot at `index` was installed: the outcome of proposals up to there is unknown.
    pub(crate) fn overtaken(&mut self, index: u64) {
        let later = self.proposed.split_off(&(index + 1, 0));
        let decided = std::mem::replace(&mut self.proposed, later);
        answer_all(decided.into_values().flatten(), &ProposeError::Unknown);
    }

    pub(crate) fn refuse_waiting(&mut self, error: &ProposeError) {
        answer_all(self.waiting.drain(..).map(|proposal| proposal.reply), error);
    }

    pub(crate) fn refuse_proposed(&mut self, error: &ProposeError) {
        answer_all(std::mem::take(&mut self.proposed).into_values().flatten(), error);
    }
}

fn answer_all(replies: impl IntoIterator<Item = Reply>, error: &ProposeError) {
    for reply in replies {
        let _ = reply.send(Err(error.clone())); // the caller may be gone
    }
}

/// Pending ReadIndex requests: readers that wait until the state contains everything acknowledged before.
///
/// Requests are numbered from a random start, so that they differ from those of other servers and of this server
/// before a restart: a leader drops requests that look like pending ones, and a response to an old request may still
/// arrive and report an index that is too low.
pub(super) struct PendingReadIndexes {
    new: Vec<oneshot::Sender<Result<(), ProposeError>>>,
    asked: VecDeque<(u64, Vec<oneshot::Sender<Result<(), ProposeError>>>)>,
    placed: Vec<(u64, Vec<oneshot::Sender<Result<(), ProposeError>>>)>,
    last_question: u64,
    /// The pending requests must be repeated.
    is_again: bool,
}

impl PendingReadIndexes {
    /// `number` is the first request number; it must be random.
    pub fn from(number: u64) -> Self {
        Self { new: Vec::new(), asked: VecDeque::new(), placed: Vec::new(), last_question: number, is_again: false }
    }

    pub fn push(&mut self, reply: oneshot::Sender<Result<(), ProposeError>>) {
        self.new.push(reply);
    }

    /// The next request to send to Raft: for all new readers, and for all pending ones if it must be repeated.
    pub fn question(&mut self) -> Option<u64> {
        let is_again = std::mem::take(&mut self.is_again);
        if self.new.is_empty() && !is_again {
            return None;
        }
        self.last_question = self.last_question.wrapping_add(1);
        self.asked.push_back((self.last_question, std::mem::take(&mut self.new)));
        Some(self.last_question)
    }

    /// Repeats pending requests, because Raft drops them when the leader changes. A late response to the first request
    /// remains valid, which matters on links slower than the repeat interval.
    pub fn again(&mut self) {
        self.new.retain(|reply| !reply.is_closed());
        self.asked.iter_mut().for_each(|(_, replies)| replies.retain(|reply| !reply.is_closed()));
        while self.asked.front().is_some_and(|(_, replies)| replies.is_empty()) {
            self.asked.pop_front();
        }
        self.is_again = !self.asked.is_empty();
    }

    /// Handles the response `index` to request `question`, which also answers all earlier ones. Responses to requests
    /// from before a restart match none.
    pub fn place(&mut self, question: u64, index: u64) {
        let Some(at) = self.asked.iter().position(|(asked, _)| *asked == question) else { return };
        self.placed.extend(self.asked.drain(..=at).map(|(_, replies)| (index, replies)));
    }

    /// Completes the reads whose index is applied.
    pub fn release(&mut self, applied: u64) {
        for (_, replies) in self.placed.extract_if(.., |(index, _)| *index <= applied) {
            replies.into_iter().for_each(|reply| drop(reply.send(Ok(()))));
        }
    }

    pub fn refuse(&mut self, error: &ProposeError) {
        let asked = self.asked.drain(..).chain(self.placed.drain(..)).flat_map(|(_, replies)| replies);
        for reply in asked.chain(self.new.drain(..)) {
            let _ = reply.send(Err(error.clone()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asked(queue: &mut Queue, index: u64, term: u64) -> oneshot::Receiver<Answer> {
        let (reply, answer) = oneshot::channel();
        queue.proposed(Position { index, term }, vec![reply]);
        answer
    }

    #[test]
    fn proposals_of_a_former_leader_are_resolved_from_the_log() {
        let mut queue = Queue::default();
        let (mut kept, mut replaced, mut later) =
            (asked(&mut queue, 5, 2), asked(&mut queue, 6, 2), asked(&mut queue, 7, 2));
        // The server leads again with an entry at the same index.
        let mut again = asked(&mut queue, 6, 4);
        assert_eq!(queue.take(Position { index: 5, term: 2 }).len(), 1);
        assert!(kept.try_recv().is_err(), "the caller of `take` sends the reply");
        assert_eq!(queue.take(Position { index: 6, term: 4 }).len(), 1);
        assert!(again.try_recv().is_err());
        assert!(matches!(replaced.try_recv(), Ok(Err(ProposeError::NotLeader { .. }))), "definitely not committed");
        assert!(later.try_recv().is_err_and(|error| error == oneshot::error::TryRecvError::Empty));
        queue.overtaken(9);
        assert!(matches!(later.try_recv(), Ok(Err(ProposeError::Unknown))));
        assert!(!queue.is_proposed());
    }

    #[test]
    fn reads_are_released_only_by_a_matching_or_later_read_index_response() {
        let (mut pending_reads, mut restarted) = (PendingReadIndexes::from(u64::MAX - 1), PendingReadIndexes::from(70));
        let ask = |pending_reads: &mut PendingReadIndexes| {
            let (reply, answer) = oneshot::channel();
            pending_reads.push(reply);
            (pending_reads.question().unwrap(), answer)
        };
        let ((_, mut first), (second, mut other)) = (ask(&mut pending_reads), ask(&mut pending_reads));
        let ((_, mut third), (old, mut later)) = (ask(&mut pending_reads), ask(&mut restarted));
        restarted.place(second, 1);
        restarted.release(9);
        assert!(later.try_recv().is_err(), "the response is for a request from before the restart");
        restarted.again();
        assert!(restarted.question().is_some_and(|next_request| next_request != old) && restarted.question().is_none());
        restarted.place(old, 1);
        restarted.release(9);
        assert!(later.try_recv().is_ok_and(|told| told.is_ok()), "a late response to the first attempt still counts");
        pending_reads.place(second, 5);
        pending_reads.release(4);
        assert!(first.try_recv().is_err(), "the read index is not applied yet");
        pending_reads.release(5);
        assert!(first.try_recv().is_ok_and(|told| told.is_ok()), "queued before the confirmed request");
        assert!(other.try_recv().is_ok_and(|told| told.is_ok()));
        assert!(third.try_recv().is_err(), "queued after the confirmed request");
    }
}
