//! Snapshot transfer: sends the state to another server in parts, on request.
//!
//! The sender serves the state from memory and writes no file. The receiver requests the next part when it has
//! processed the last one, and writes a durable snapshot file before it notifies Raft.
//!
//! ```text
//! question = index after:bytes
//! answer   = 0 | 1 records:bytes | 2 records:bytes summary
//! ```

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::files::DiskRef;
use crate::network::{NetworkError, NetworkRef, PeerRequest};
use crate::range::KeyRange;
use crate::snapshot::{self, SnapshotError};
use crate::snapshot_state::{Loader, SnapshotState, Summary, encode_object};
use crate::wire::{Reader, WireError, put_bytes, put_u64};
use skiff_base::clock::ClockRef;
use skiff_base::seal::SealRef;
use skiff_base::service::Scope;
use skiff_object::Key;

const PART_BYTES: usize = 512 << 10;
const GONE: u8 = 0;
const MORE: u8 = 1;
const LAST: u8 = 2;
const TRIES_MAX: u32 = 20;
const RETRY: Duration = Duration::from_millis(500);

/// Why a snapshot could not be received.
#[derive(Debug, thiserror::Error)]
pub(super) enum FetchError {
    #[error("cannot fetch the snapshot at index {index}")]
    Network { index: u64, source: NetworkError },
    #[error("the snapshot at index {index} is no longer available")]
    Gone { index: u64 },
    #[error("received a corrupted part of a snapshot")]
    Damaged(#[from] WireError),
    #[error("cannot write the received snapshot")]
    Save(#[from] SnapshotError),
}

/// The snapshot that other servers may fetch, if there is one.
#[derive(Clone)]
pub(crate) struct SnapshotSender {
    clock: ClockRef,
    offer: Arc<Mutex<Option<Arc<SnapshotState>>>>,
    /// When a part was last requested, in milliseconds of the clock.
    asked_ms: Arc<AtomicU64>,
}

impl SnapshotSender {
    pub fn new(clock: ClockRef) -> Self {
        Self { clock, offer: Arc::default(), asked_ms: Arc::default() }
    }

    pub fn set(&self, base: Option<SnapshotState>) {
        *self.offer.lock() = base.map(Arc::new);
        self.asked_now();
    }

    pub fn is_open(&self) -> bool {
        self.offer.lock().is_some()
    }

    /// Time since the last request.
    pub fn idle(&self) -> Duration {
        let asked = Duration::from_millis(self.asked_ms.load(Ordering::Relaxed));
        self.clock.elapsed().saturating_sub(asked)
    }

    pub fn answer(&self, question: &[u8]) -> Result<Bytes, WireError> {
        self.asked_now();
        let mut reader = Reader::new("a snapshot request", question);
        let (index, after) = (reader.u64()?, reader.text()?);
        let after = match after {
            "" => None,
            text => Some(Key::parse(text).ok_or_else(|| reader.value(text.len() as u64))?),
        };
        let offer = self.offer.lock().clone();
        Ok(match offer.filter(|base| base.state.position().index == index) {
            Some(base) => part(&base, after.as_ref()),
            None => Bytes::from_static(&[GONE]),
        })
    }

    fn asked_now(&self) {
        self.asked_ms.store(self.clock.elapsed().as_millis() as u64, Ordering::Relaxed);
    }
}

fn part(base: &SnapshotState, after: Option<&Key>) -> Bytes {
    let all = KeyRange::all();
    let first = after.is_none().then(|| base.state.range(&all)).into_iter().flatten();
    let rest = after.into_iter().flat_map(|after| base.state.range_after(&all, after));
    let mut records = Vec::with_capacity(PART_BYTES + 4096);
    for object in first.chain(rest) {
        put_bytes(&mut records, &encode_object(object));
        if records.len() >= PART_BYTES {
            let mut answer = vec![MORE];
            put_bytes(&mut answer, &records);
            return answer.into();
        }
    }
    let mut answer = vec![LAST];
    put_bytes(&mut answer, &records);
    answer.extend_from_slice(&Summary::of(base, 0).encode());
    answer.into()
}

/// The source of a snapshot and where it is stored.
pub(super) struct SnapshotReceiver {
    pub network: NetworkRef,
    pub from: u64,
    pub index: u64,
    pub disk: DiskRef,
    pub snapshots: std::path::PathBuf,
    pub seal: SealRef,
    /// A witness needs only the summary, no objects.
    pub summary_only: bool,
}

/// Sorts after every key: a request for what follows returns only the summary.
const BEHIND_ALL: &str = "~/~/~";

impl SnapshotReceiver {
    /// Fetches the snapshot. It is in a durable file when this returns.
    pub async fn run(self) -> Result<SnapshotState, FetchError> {
        let mut loader = Loader::of_plain();
        let mut after = if self.summary_only { BEHIND_ALL.to_owned() } else { String::new() };
        loop {
            let answer = self.ask(&after).await?;
            let mut reader = Reader::new("a snapshot chunk", &answer);
            let kind = reader.byte()?;
            if kind == GONE {
                return Err(FetchError::Gone { index: self.index });
            }
            let mut records = Reader::new("a snapshot chunk", reader.bytes()?);
            while !records.is_empty() {
                after = loader.add(records.bytes()?)?.key().as_str().to_owned();
            }
            if kind == LAST {
                let summary = Summary::decode(reader.take(reader.remaining())?)?;
                let summary = if self.summary_only { Summary { objects: 0, ..summary } } else { summary };
                let base = loader.finish_unsummed(summary)?;
                let kept = base.clone();
                Scope::blocking(move || snapshot::save(&*self.disk, &self.snapshots, &kept, &*self.seal.now())).await?;
                return Ok(base);
            }
        }
    }

    async fn ask(&self, after: &str) -> Result<Bytes, FetchError> {
        let mut question = Vec::new();
        put_u64(&mut question, self.index);
        put_bytes(&mut question, after.as_bytes());
        let question = Bytes::from(question);
        let mut tries = 0;
        loop {
            match self.network.ask(self.from, PeerRequest::State, question.clone()).await {
                Ok(answer) => return Ok(answer),
                Err(source) if tries == TRIES_MAX => return Err(FetchError::Network { index: self.index, source }),
                Err(_) => tokio::time::sleep(RETRY).await,
            }
            tries += 1;
        }
    }
}
