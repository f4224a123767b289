//! The order of merged lists: the patch's elements in its order, the others in their old positions.

use std::collections::HashMap;

use crate::status::Status;
use crate::tree::Tree;

use super::{DIRECTIVE, SET_ORDER, failed, no_key, show_list};

/// What identifies an element: its merge key if the list has one, or else its value.
fn identity<'t>(item: &'t Tree, key: &str) -> Option<&'t Tree> {
    if key.is_empty() { Some(item) } else { item.get(key) }
}

fn is_same(one: &Tree, other: &Tree, key: &str) -> bool {
    identity(one, key).is_some_and(|one| identity(other, key) == Some(one))
}

/// Where each element of a list first occurs.
struct Positions<'t> {
    key: &'t str,
    first: HashMap<&'t Tree, usize>,
}

impl<'t> Positions<'t> {
    fn in_list(list: &'t [Tree], key: &'t str) -> Self {
        let identities = list.iter().enumerate().filter_map(|(at, item)| Some((identity(item, key)?, at)));
        Self { key, first: identities.rev().collect() }
    }

    fn of(&self, item: &Tree) -> Option<usize> {
        self.first.get(identity(item, self.key)?).copied()
    }
}

/// Checks that the patch lists its elements in the order that it asks for.
pub fn check_order(patch: &[Tree], order: &[Tree], key: &str) -> Result<(), Status> {
    if patch.is_empty() || order.is_empty() {
        return Ok(());
    }
    let items: Vec<&Tree> = patch.iter().filter(|item| item.get(DIRECTIVE).is_none()).collect();
    if let (false, Some(bad)) =
        (key.is_empty(), items.iter().copied().chain(order).find(|item| item.get(key).is_none()))
    {
        return Err(no_key(bad, key));
    }
    let mut wanted = order.iter();
    if items.iter().all(|item| wanted.any(|other| is_same(other, item, key))) {
        return Ok(());
    }
    let directive = SET_ORDER.trim_end_matches('/');
    let (patch, order) = (show_list(patch), show_list(order));
    Err(failed(format!("The order in patch list:\n{patch}\n doesn't match {directive} list:\n{order}\n")))
}

/// Splits a list into the elements that are in `by` and the rest.
pub fn split_by(list: Vec<Tree>, by: &[Tree], key: &str) -> Result<(Vec<Tree>, Vec<Tree>), Status> {
    if let (false, Some(bad)) = (key.is_empty(), list.iter().find(|item| item.get(key).is_none())) {
        return Err(no_key(bad, key));
    }
    let by = Positions::in_list(by, key);
    Ok(list.into_iter().partition(|item| by.of(item).is_some()))
}

/// Sorts each part by its own order, then interleaves them: a server-only element precedes a patch element if it did
/// before.
pub fn arrange(mut patch: Vec<Tree>, mut others: Vec<Tree>, order: &[Tree], server: &[Tree], key: &str) -> Vec<Tree> {
    let order = Positions::in_list(order, key);
    let server = Positions::in_list(server, key);
    patch.sort_by_cached_key(|item| order.of(item));
    others.sort_by_cached_key(|item| server.of(item));

    // Positions are looked up once: an element with a long key may wait for many others.
    let placed = |list: Vec<Tree>| list.into_iter().map(|item| (server.of(&item), item)).peekable();
    let mut out = Vec::with_capacity(patch.len() + others.len());
    let (mut patch, mut others) = (placed(patch), placed(others));
    loop {
        let is_before = match (others.peek(), patch.peek()) {
            (None, None) => return out,
            (Some(_), None) => true,
            (None, Some(_)) => false,
            (Some((other, _)), Some((item, _))) => other.is_some() && item.is_some() && other < item,
        };
        let next = if is_before { others.next() } else { patch.next() };
        out.extend(next.map(|(_, item)| item));
    }
}
