//! Derives this server's records from its files, its ledger and the stored records. Pure.

use std::collections::{BTreeMap, BTreeSet};

use super::apply::Progress;
use super::declarations::Declarations;
use super::files::{FileState, Files};
use super::ledger::Ledger;
use super::object_id::ObjectId;
use super::record::{Outcome, Record, Server};
use super::records::Records;
use super::summarize;

const NOT_SEEN: &str = "no server saw it being removed from a file that it had applied";

pub(super) struct Inputs<'a> {
    pub server: &'a str,
    pub files: &'a Files,
    pub ledger: &'a Ledger,
    pub progress: &'a BTreeMap<String, Progress>,
    pub records: &'a Records,
    /// Somebody has removed these files, and they have not returned in time.
    pub withdrawn: BTreeSet<&'a str>,
    /// Objects that this sync has decided to keep, with the reason.
    pub kept: &'a BTreeMap<ObjectId, String>,
}

/// A record for each path that is a file, is in the ledger or has an Addon. Their kept objects may no longer exist.
pub(super) fn drafts(inputs: &Inputs<'_>) -> Vec<Record> {
    let applied = inputs.ledger.by_source();
    let files = inputs.files.folder.files.keys().chain(inputs.records.own.keys());
    let sources: BTreeSet<&str> = files.map(String::as_str).chain(applied.keys().copied()).collect();
    let unrecorded = Record::default();
    let previous = |source: &str| inputs.records.own.get(source).map_or(&unrecorded, |stored| &stored.record);

    let mut drafts: Vec<Record> = Vec::new();
    for source in sources {
        let applied = applied.get(source).map_or(&[][..], Vec::as_slice);
        drafts.push(declaration(inputs, source, previous(source), applied));
    }

    // What a file holds back and what it leaves behind depends on all the others.
    let declarations = Declarations::new(drafts.iter().chain(&inputs.records.others));
    let complete = |draft: &Record| Record {
        held: held(inputs, draft, &declarations),
        kept: kept(inputs, previous(&draft.source), &declarations),
        ..draft.clone()
    };
    drafts.iter().map(complete).collect()
}

/// The record of a file, without its held and kept objects.
fn declaration(inputs: &Inputs<'_>, source: &str, previous: &Record, applied: &[&ObjectId]) -> Record {
    let mut record = Record {
        source: source.to_owned(),
        server: Server { name: inputs.server.to_owned(), id: inputs.ledger.id.clone() },
        checksum: previous.checksum.clone(),
        is_packaged: previous.is_packaged,
        ..Record::default()
    };

    // The ledger completes a record that was deleted, or restored from an older snapshot.
    let last_declared = || {
        let unrecorded = applied.iter().filter(|id| !previous.removed.contains(**id));
        unrecorded.map(|id| ((*id).clone(), String::new())).chain(previous.objects.clone()).collect()
    };

    (record.outcome, record.message) = match inputs.files.state(source) {
        FileState::Valid(manifest) => {
            record.checksum = manifest.checksum.clone();
            record.is_packaged = manifest.is_packaged;
            record.objects = manifest.digests.clone();
            // Without this, every start of the server would write each Addon twice.
            let is_unchanged = previous.checksum == manifest.checksum && previous.outcome == Outcome::Applied;
            match inputs.progress.get(source) {
                Some(progress) => progress.outcome(),
                None if is_unchanged => (Outcome::Applied, String::new()),
                None => (Outcome::Applying, String::new()),
            }
        }
        FileState::Invalid { checksum, error, .. } => {
            record.checksum = checksum.to_owned();
            record.objects = last_declared();
            (Outcome::Failed, error.to_owned())
        }
        FileState::Unreadable(why) => {
            record.objects = last_declared();
            (Outcome::Failed, why.to_owned())
        }
        FileState::Skipped(manifest) => {
            record.objects = last_declared();
            record.objects.extend(manifest.into_iter().flat_map(|manifest| manifest.digests.clone()));
            (Outcome::Skipped, inputs.files.skip_reason(source).unwrap_or_default())
        }
        FileState::Removed => (Outcome::Removed, format!("{source} is not in the manifests folder")),
        FileState::Disabled => (Outcome::Removed, format!("the component of {source} is disabled")),
        FileState::FolderMissing => (Outcome::Removed, format!("the folder of {source} is missing")),
    };

    if record.outcome == Outcome::Removed && !inputs.withdrawn.contains(source) {
        record.objects = contested(inputs, previous);
        if !record.objects.is_empty() {
            record.message += "; in case the file returns, its conflicts last: delete this Addon to end them";
        }
    }

    let undeclared = applied.iter().filter(|id| !record.objects.contains_key(**id));
    record.removed = undeclared.map(|id| (*id).clone()).collect();

    let is_applied = matches!(record.outcome, Outcome::Applied | Outcome::Conflict);
    if is_applied && inputs.files.is_doubtful(source) && !record.removed.is_empty() {
        let lost = summarize(record.removed.iter().map(ToString::to_string));
        let conflicts = if record.message.is_empty() { String::new() } else { format!("; {}", record.message) };
        record.message =
            format!("it has lost its end, so these objects stay until its last line is `...`: {lost}{conflicts}");
        record.outcome = Outcome::Unconfirmed;
    }
    record
}

/// The declarations that a missing file keeps. Without them, the other side of a conflict would win, however stale it is.
fn contested(inputs: &Inputs<'_>, previous: &Record) -> BTreeMap<ObjectId, String> {
    // A file that was renamed and edited at once has had no conflict. A former member declares nothing.
    let may_have_conflict = !matches!(previous.outcome, Outcome::Applying | Outcome::Applied | Outcome::Skipped);
    if !may_have_conflict
        || previous.objects.is_empty()
        || previous.is_packaged
        || previous.server.name != inputs.server
    {
        return BTreeMap::new();
    }

    let declarations = inputs.records.declarations();
    let mut objects = previous.objects.clone();
    objects.retain(|id, _| declarations.is_contested(previous, id));
    objects
}

/// The removed objects whose absence may be a mistake in this file.
fn held(inputs: &Inputs<'_>, draft: &Record, declarations: &Declarations<'_>) -> BTreeSet<ObjectId> {
    if matches!(draft.outcome, Outcome::Applied | Outcome::Conflict | Outcome::Removed) {
        return BTreeSet::new();
    }
    if declarations.removed().next().is_none() {
        return BTreeSet::new();
    }

    // An object may have moved here from another file, with a typing error on the way.
    let is_name = |c: char| c.is_ascii_alphanumeric() || "-._:".contains(c);
    let names: BTreeSet<&str> = match (inputs.files.state(&draft.source), inputs.progress.get(&draft.source)) {
        (FileState::Invalid { text, .. }, _) => {
            let words = text.split(|c| !is_name(c));
            words.flat_map(|word| word.split(':').chain([word])).collect()
        }
        (_, Some(progress)) => progress.failed().map(|id| id.name.as_str()).collect(),
        (_, None) => BTreeSet::new(),
    };
    let mentioned = declarations.removed().filter(|id| names.contains(id.name.as_str()));

    // Its own removed objects stay until their replacements work.
    mentioned.chain(&draft.removed).cloned().collect()
}

/// The objects of `previous` that no file declares and no server is going to delete.
fn kept(inputs: &Inputs<'_>, previous: &Record, declarations: &Declarations<'_>) -> BTreeMap<ObjectId, String> {
    let mut kept = previous.kept.clone();
    for id in previous.objects.keys().chain(&previous.removed) {
        match inputs.kept.get(id) {
            Some(reason) => drop(kept.insert(id.clone(), reason.clone())),
            None if declarations.is_removed(id) || declarations.is_declared(id) => (),
            None => drop(kept.insert(id.clone(), NOT_SEEN.to_owned())),
        }
    }
    kept.retain(|id, _| !declarations.is_declared(id));
    kept
}
