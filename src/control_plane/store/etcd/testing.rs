//! Changes to etcd from outside of the store, for tests.

use super::client::Etcd;
use super::error::EtcdErrorKind;
use super::layout::put;
use super::proto::TxnRequest;
use super::txn::{self, Space};
use crate::command::Command;
use skiff_object::Revision;

/// Writes as the leader of `term`; returns whether the write succeeded.
pub(crate) async fn write_in_term(etcd: &Etcd, command: &Command, term: u64) -> bool {
    let answer = etcd.txn(txn::request(etcd.layout(), command, term, Space::Available)).await.expect("a response");
    answer.succeeded
}

/// Writes a foreign key and compacts the history before it. Returns the revision.
pub(crate) async fn pass_time_and_compact(etcd: &Etcd) -> Revision {
    for _ in 0..3 {
        let success = vec![put("/somebody/else".into(), "x".into(), 0)];
        etcd.txn(TxnRequest { success, ..TxnRequest::default() }).await.expect("a write");
    }
    etcd.compact(etcd.newest()).await.expect("a compaction");
    Revision(etcd.newest())
}

/// Compacts like the leader does; returns the error.
pub(crate) async fn compact(etcd: &Etcd, to: Revision) -> Result<(), EtcdErrorKind> {
    super::compact::compact(etcd, to.0).await.map_err(|error| error.kind)
}

/// Defragments a full etcd and disarms its alarm, as its operator does.
pub(crate) async fn defragment_and_disarm(etcd: &Etcd) {
    etcd.read(etcd.layout().head()).await.expect("a response");
    super::compact::compact(etcd, etcd.newest()).await.expect("a compaction");
    etcd.write::<_, Nothing>("/etcdserverpb.Maintenance/Defragment", Nothing {}).await.expect("a defragmentation");
    let alarms: Alarms = etcd.write("/etcdserverpb.Maintenance/Alarm", Alarm::default()).await.expect("a list");
    assert!(!alarms.alarms.is_empty(), "etcd is not full");
    for raised in alarms.alarms {
        let end = Alarm { action: 2, member: raised.member, kind: raised.kind };
        etcd.write::<_, Alarms>("/etcdserverpb.Maintenance/Alarm", end).await.expect("disarm the alarm");
    }
}

#[derive(Clone, PartialEq, prost::Message)]
struct Nothing {}

/// Lists alarms; with action 2 disarms one.
#[derive(Clone, PartialEq, prost::Message)]
struct Alarm {
    #[prost(int32, tag = "1")]
    action: i32,
    #[prost(uint64, tag = "2")]
    member: u64,
    #[prost(int32, tag = "3")]
    kind: i32,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Raised {
    #[prost(uint64, tag = "1")]
    member: u64,
    #[prost(int32, tag = "2")]
    kind: i32,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Alarms {
    #[prost(message, repeated, tag = "2")]
    alarms: Vec<Raised>,
}
