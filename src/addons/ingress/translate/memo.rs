//! Keeps what is expensive to parse from one translation to the next, and shares it among the objects that use it.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;

use super::auth::{SecretType, Users};
use super::references::Certificate;
use crate::expression::{Anchor, Expression};
use skiff_object::{Key, Revision};

/// Holds only what the last translation used.
#[derive(Default)]
pub struct Memo {
    pub(super) generation: u32,
    /// `ca.crt` in PEM, if it is valid.
    pub(super) authorities: Entries<(Key, Revision), Option<Arc<str>>>,
    pub(super) certificates: Entries<(Key, Revision), Result<Certificate, String>>,
    pub(super) expressions: Entries<(String, Anchor), Result<Arc<Expression>, String>>,
    pub(super) users: Entries<(Key, Revision, SecretType), Result<Users, &'static str>>,
}

/// Values, each with whether it was used since the last sweep.
pub struct Entries<K, V>(HashMap<K, (V, bool)>);

impl Memo {
    pub(super) fn sweep(&mut self) {
        self.authorities.sweep();
        self.certificates.sweep();
        self.expressions.sweep();
        self.users.sweep();
        self.generation = self.generation.wrapping_add(1);
    }
}

impl<K, V> Default for Entries<K, V> {
    fn default() -> Self {
        Self(HashMap::new())
    }
}

impl<K: Eq + Hash, V: Clone> Entries<K, V> {
    pub fn get(&mut self, key: K, compute: impl FnOnce() -> V) -> V {
        let (value, is_used) = self.0.entry(key).or_insert_with(|| (compute(), true));
        *is_used = true;
        value.clone()
    }

    fn sweep(&mut self) {
        self.0.retain(|_, (_, is_used)| std::mem::take(is_used));
    }
}
