//! The TXT records that may exist, in a ConfigMap as `VALUE: NAME ADDED_AT RETRY_AT`, so that any leader can remove them.
//!
//! Each change patches its own keys, since orders run at the same time. Times are seconds since 1970.

use std::collections::BTreeMap;

use super::{Record, message};
use crate::{COMPONENT, NAMESPACE};
use skiff_client::Client;
use skiff_object::kind::CONFIG_MAP;
use skiff_object::tree::json;
use skiff_object::{Status, Tree, TreePath};

const NAME: &str = "skiff-acme-records";
const RETRY_SECS: u64 = 300;
/// A record that the provider has never accepted cannot be removed either.
const GIVE_UP_SECS: u64 = 24 * 3600;

pub struct Entry {
    pub record: Record,
    added_at: u64,
    retry_at: u64,
}

impl Entry {
    fn parse(value: &str, text: &str) -> Option<Self> {
        let mut words = text.split(' ');
        let record = Record { name: message::name(words.next()?).ok()?, value: value.to_owned() };
        Some(Self { record, added_at: words.next()?.parse().ok()?, retry_at: words.next()?.parse().ok()? })
    }

    pub(crate) fn is_due(&self, now: u64) -> bool {
        self.retry_at <= now
    }

    /// The text that makes it due again later. `None` to give up.
    pub(crate) fn after_failure(&self, now: u64) -> Option<String> {
        (now.saturating_sub(self.added_at) < GIVE_UP_SECS).then(|| text(&self.record, self.added_at, now + RETRY_SECS))
    }
}

/// Those that have waited longest come first, so that one that hangs does not keep the others.
pub async fn read(client: &Client) -> Result<Vec<Entry>, Status> {
    let Some(config_map) = client.find(&CONFIG_MAP, NAMESPACE, NAME).await? else { return Ok(Vec::new()) };
    let tree = config_map.tree();
    let Some(data) = tree.at("data").and_then(Tree::as_object) else { return Ok(Vec::new()) };

    let mut entries: Vec<Entry> =
        data.iter().filter_map(|(value, text)| Entry::parse(value.as_str(), text.as_str()?)).collect();
    entries.sort_by_key(|entry| entry.retry_at);
    Ok(entries)
}

pub async fn add(client: &Client, records: &[Record], now: u64) -> Result<(), Status> {
    // Creates it if it is missing. The keys that were patched are not this manager's, and stay.
    client.apply(&CONFIG_MAP, json!({"metadata": {"namespace": NAMESPACE, "name": NAME}}), COMPONENT, true).await?;
    patch(client, records.iter().map(|record| (record.value.clone(), Some(text(record, now, 0)))).collect()).await
}

/// Without a `text`, the record is forgotten.
pub async fn set(client: &Client, record: &Record, text: Option<String>) -> Result<(), Status> {
    patch(client, BTreeMap::from([(record.value.clone(), text)])).await
}

async fn patch(client: &Client, data: BTreeMap<String, Option<String>>) -> Result<(), Status> {
    client.patch_quietly(&CONFIG_MAP, &CONFIG_MAP.key(NAMESPACE, NAME), "", &json!({"data": data})).await
}

fn text(record: &Record, added_at: u64, retry_at: u64) -> String {
    format!("{} {added_at} {retry_at}", record.name.to_ascii())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_removal_is_due_again_later_for_a_day() {
        let record = Record { name: message::name("_acme-challenge.a.test").unwrap(), value: "-v".into() };
        let added = Entry::parse("-v", &text(&record, 1000, 0)).unwrap();
        assert_eq!(added.record, record);
        assert!(added.is_due(1000));

        let failed = Entry::parse("-v", &added.after_failure(2000).unwrap()).unwrap();
        assert_eq!([2299, 2300].map(|now| failed.is_due(now)), [false, true]);
        assert_eq!(failed.after_failure(1000 + GIVE_UP_SECS), None);
    }
}
