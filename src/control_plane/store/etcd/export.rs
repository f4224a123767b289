//! Reads the keys that another Kubernetes distribution keeps in etcd.

use bytes::Bytes;
use prost::Message;

use super::client::Etcd;
use super::error::EtcdError;
use super::layout::{modified, signed};
use super::proto::{KeyValue, RangeRequest, revision};
use skiff_object::Revision;

const PAGE_LEN: i64 = 250;

/// A key of etcd, its value, and the revision of its last write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EtcdEntry {
    pub key: String,
    pub value: Bytes,
    pub revision: Revision,
}

impl EtcdEntry {
    /// Decodes a record of etcd's database file.
    pub fn decode(record: &[u8]) -> Option<Self> {
        KeyValue::decode(record).ok().map(Self::new)
    }

    fn new(kv: KeyValue) -> Self {
        Self { key: String::from_utf8_lossy(&kv.key).into_owned(), revision: modified(&kv), value: kv.value }
    }
}

impl Etcd {
    /// All keys below `prefix`, which has no trailing slash, at one revision.
    pub async fn export(&self, prefix: &str) -> Result<Vec<EtcdEntry>, EtcdError> {
        let (key, range_end) = (format!("{prefix}/").into(), format!("{prefix}0").into());
        let mut request = RangeRequest { key, range_end, limit: PAGE_LEN, ..RangeRequest::default() };
        let mut entries = Vec::new();
        loop {
            let page = self.range(request.clone()).await?;
            if request.revision == 0 {
                request.revision = signed(revision(page.header.as_ref()));
            }
            let next = page.kvs.last().filter(|_| page.more).map(|last| [&last.key[..], &[0]].concat());
            entries.extend(page.kvs.into_iter().map(EtcdEntry::new));
            let Some(next) = next else { return Ok(entries) };
            request.key = next.into();
        }
    }
}
