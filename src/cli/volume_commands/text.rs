//! Sizes, ages and messages as `skiff volume` prints them.

use super::inventory::{Excluded, Unanswered};
use skiff_admin::sizes::bytes;
use skiff_config::volume::Named;
use skiff_object::Timestamp;
use skiff_object::time::human_duration;
use skiff_volume_api::backups::Progress;

pub fn age(time: Option<Timestamp>, now: Timestamp) -> String {
    time.map_or("-".into(), |time| human_duration(now.secs_since(time).max(0)))
}

pub fn data_age(time: Option<Timestamp>, now: Timestamp) -> String {
    time.map_or("data of unknown age".into(), |at| format!("data of {at}, {} old", age(time, now)))
}

pub fn progress(Progress { bytes_done, bytes_total }: Progress) -> String {
    match (u128::from(bytes_done) * 100).checked_div(bytes_total.into()) {
        Some(percent) => format!("{} of {} ({} %)", bytes(bytes_done), bytes(bytes_total), percent.min(100)),
        None => bytes(bytes_done),
    }
}

/// Tenants and nodes write messages and file names, which must not control the terminal.
pub fn plain(text: &str) -> String {
    text.replace(char::is_control, " ")
}

pub fn joined(claims: &[Named]) -> String {
    claims.iter().map(Named::to_string).collect::<Vec<_>>().join(", ")
}

/// A line for each claim that backups do not cover.
pub fn excluded<'a>(claims: impl IntoIterator<Item = &'a Excluded>) -> String {
    claims.into_iter().map(|Excluded { claim, why }| format!("{claim}: not backed up: {why}\n")).collect()
}

pub fn warnings(claim: &Named, sentences: &[String]) -> String {
    sentences.iter().map(|sentence| format!("{claim}: warning: {}\n", plain(sentence))).collect()
}

pub fn unanswered(nodes: &[Unanswered]) -> String {
    let line = |it: &Unanswered| plain(&format!("warning: node {} does not answer: {}", it.node, it.error)) + "\n";
    nodes.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_needs_no_total() {
        assert_eq!(progress(Progress { bytes_done: 512, bytes_total: 0 }), "512 B");
        assert_eq!(progress(Progress { bytes_done: 3 << 19, bytes_total: 3 << 20 }), "1.5 MiB of 3.0 MiB (50 %)");
    }
}
