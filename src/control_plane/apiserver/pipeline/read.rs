//! GET and LIST, at the latest or an earlier revision.

use std::sync::Arc;

use skiff_object::status::{Cause, Details};
use skiff_object::{Answer, Key, List, Reason, Reply, Revision, Status};
use skiff_store::{KeyRange, State};

use super::cursor::Cursor;
use super::resolved_request::ResolvedRequest;
use super::select::Selection;
use super::{Api, metadata};

impl Api {
    pub(crate) fn get(&self, resolved: ResolvedRequest) -> Result<Answer, Status> {
        let state = self.state();
        let options = &resolved.call.options;
        if let Some(wanted) =
            parse_revision(&options.resource_version).map_err(|why| Status::new(Reason::Unknown, why))?
        {
            check_not_ahead(wanted, state.revision())?;
        }
        let object = state.get(&resolved.key()).cloned().ok_or_else(|| resolved.not_found())?;
        Ok(Answer { reply: Reply::Object { object, created: false }, warnings: resolved.warnings })
    }

    pub(super) fn list(&self, resolved: ResolvedRequest) -> Result<Answer, Status> {
        let list = self.select(&resolved)?;
        Ok(Answer { reply: Reply::List(list), warnings: resolved.warnings })
    }

    /// The page of a collection that the call asks for.
    pub(super) fn select(&self, resolved: &ResolvedRequest) -> Result<List, Status> {
        let options = &resolved.call.options;
        let selection = Selection::of(resolved)?;
        let wanted = parse_revision(&options.resource_version)
            .map_err(|why| Status::bad_request(format!("invalid resource version: {why}")))?;
        let now = self.state();
        let (state, after) = match options.continue_token.as_str() {
            "" => {
                // Legacy semantics without `resourceVersionMatch`: a paginated list at a version is `Exact`.
                let rule = match options.resource_version_match.as_str() {
                    "" if options.limit.is_some_and(|limit| limit > 0) => "Exact",
                    rule => rule,
                };
                (self.state_for(&now, wanted, rule)?, None)
            }
            token => {
                let cursor = Cursor::read(token, &options.resource_version)?;
                let state = match cursor.revision {
                    Some(revision) => self.state_at(&now, revision).map_err(|_| cursor.expired())?,
                    None => now.clone(),
                };
                (state, Some(cursor.key(&resolved.resource.stored_as)))
            }
        };
        // Version 0 reads the latest state and ignores the limit.
        let whole = options.resource_version == "0";
        let limit = options.limit.filter(|limit| *limit > 0 && !whole).map(|limit| limit as usize);
        Ok(page(resolved, &state, &selection, after, limit))
    }

    /// The state that a list is read from.
    fn state_for(&self, now: &Arc<State>, wanted: Option<Revision>, rule: &str) -> Result<Arc<State>, Status> {
        let Some(wanted) = wanted.filter(|revision| *revision != Revision::ZERO) else { return Ok(now.clone()) };
        check_not_ahead(wanted, now.revision())?;
        match rule {
            "Exact" => self.state_at(now, wanted),
            _ => Ok(now.clone()),
        }
    }

    fn state_at(&self, now: &Arc<State>, revision: Revision) -> Result<Arc<State>, Status> {
        if revision == now.revision() {
            return Ok(now.clone());
        }
        self.store
            .state_at(revision)
            .map_err(|_| Status::expired("The resourceVersion for the provided list is too old."))
    }
}

/// Collects at most `limit` selected objects after the key `after`.
fn page(
    resolved: &ResolvedRequest,
    state: &State,
    selection: &Selection,
    after: Option<Key>,
    limit: Option<usize>,
) -> List {
    let range = selection.range(resolved);
    let mut list = List { revision: state.revision(), ..List::default() };
    let mut matching = selection.objects(state, &range, after.as_ref());
    match limit {
        None => list.items = matching.cloned().collect(),
        Some(limit) => {
            list.items = matching.by_ref().take(limit).cloned().collect();
            if let (Some(_), Some(last)) = (matching.next(), list.items.last()) {
                list.continue_token = Cursor::after(last, state.revision()).to_string();
                // Upstream sets `remainingItemCount` only for unfiltered lists, where it is free.
                list.remaining = selection.is_everything().then(|| matching.count() as u64 + 1);
            }
        }
    }
    list
}

/// Parses a `resourceVersion`, with upstream's error message.
pub(super) fn parse_revision(text: &str) -> Result<Option<Revision>, String> {
    if text.is_empty() {
        return Ok(None);
    }
    match text.parse() {
        Ok(number) => Ok(Some(Revision(number))),
        Err(_) => Err(format!("resourceVersion: Invalid value: {text:?}: {}", metadata::parse_uint_error(text))),
    }
}

/// Rejects a future revision instead of waiting longer for it.
pub(super) fn check_not_ahead(wanted: Revision, current: Revision) -> Result<(), Status> {
    if wanted <= current {
        return Ok(());
    }
    let cause = Cause {
        reason: "ResourceVersionTooLarge".into(),
        message: "Too large resource version".into(),
        field: String::new(),
    };
    let details = Details { causes: vec![cause], retry_after_seconds: 1, ..Details::default() };
    let message = format!("Timeout: Too large resource version: {wanted}, current: {current}");
    Err(Status::new(Reason::Timeout, message).with_details(details))
}

/// The key range of the call's collection.
pub(super) fn range_of(resolved: &ResolvedRequest, namespace: &str) -> KeyRange {
    match namespace {
        "" => KeyRange::resource(&resolved.resource.stored_as),
        namespace => KeyRange::namespace(&resolved.resource.stored_as, namespace),
    }
}
