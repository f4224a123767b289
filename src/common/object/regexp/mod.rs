//! Regular expressions as Go's `regexp` package reads and matches them.
//!
//! [`check`] parses only, with Go's error messages. [`Regexp::cached`] compiles, and shares what is used
//! often: CustomResourceDefinitions repeat the same few patterns thousands of times.

mod class;
mod syntax;

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};

use parking_lot::Mutex;
use regex_automata::meta;
use regex_automata::nfa::thompson::WhichCaptures;
use regex_syntax::hir::Hir;

pub use syntax::SyntaxError;

/// A generation of cached expressions is full at this size.
const CACHED_BYTES_MAX: usize = 1 << 20;
/// The overhead of a cache entry besides its program.
const ENTRY_BYTES: usize = 1024;
/// The compiler recurses, and Go's limit of 1,000 would overflow the stack. A repeated group of alternatives is three levels.
const COMPILED_DEPTH_MAX: usize = 100;

/// A compiled regular expression.
#[derive(Debug)]
pub struct Regexp(meta::Regex);

/// Fails as Go's `regexp.Compile` does.
pub fn check(pattern: &str) -> Result<(), SyntaxError> {
    syntax::parse(pattern).map(drop)
}

impl Regexp {
    pub fn new(pattern: &str) -> Result<Self, SyntaxError> {
        Self::compile(pattern, &syntax::parse(pattern)?, meta::Config::new().which_captures(WhichCaptures::Implicit))
    }

    /// For one of many patterns from untrusted users. Records the first nine groups for [`Regexp::groups`].
    ///
    /// Also returns the size of the program in instructions: a match takes at most that many steps for each byte. Fails,
    /// without compiling, if it is above `size_max`.
    pub fn limited(pattern: &str, size_max: u64) -> Result<(Self, u64), SyntaxError> {
        let hir = syntax::parse_with_groups(pattern, 9)?;
        let size = syntax::size(&hir);
        if size > size_max {
            return Err(SyntaxError::too_large(pattern));
        }

        // The backtracker would keep up to 256 KiB for each expression.
        let config = meta::Config::new().which_captures(WhichCaptures::All).backtrack(false);
        Ok((Self::compile(pattern, &hir, config)?, size))
    }

    fn compile(pattern: &str, hir: &Hir, config: meta::Config) -> Result<Self, SyntaxError> {
        if is_deeper(hir, COMPILED_DEPTH_MAX) {
            return Err(SyntaxError::too_large(pattern));
        }

        // Build no DFAs, eagerly or lazily: inputs are short, and each DFA would take megabytes.
        let config = config
            .nfa_size_limit(None) // limited by the parser
            .hybrid(false)
            .dfa(false)
            .pool_capacity(1);
        let compiled = meta::Builder::new().configure(config).build_from_hir(hir);
        compiled.map(Self).map_err(|_| SyntaxError::too_large(pattern))
    }

    /// Compiles `pattern`, or takes it from the cache.
    pub fn cached(pattern: &str) -> Result<Arc<Self>, SyntaxError> {
        static CACHE: LazyLock<Mutex<Cache>> = LazyLock::new(Mutex::default);
        let cache = || CACHE.lock();
        if let Some(found) = cache().get(pattern) {
            return Ok(found);
        }
        let compiled = Arc::new(Self::new(pattern)?);
        cache().insert(pattern, &compiled);
        Ok(compiled)
    }

    pub fn is_match(&self, text: &str) -> bool {
        self.0.is_match(text)
    }

    /// The leftmost match.
    pub fn find<'t>(&self, text: &'t str) -> Option<&'t str> {
        self.0.find(text).map(|found| &text[found.range()])
    }

    /// The capture groups of the leftmost match, starting with the whole match. Unmatched groups are empty.
    pub fn groups<'t>(&self, text: &'t str) -> Option<Vec<&'t str>> {
        let mut captures = self.0.create_captures();
        self.0.captures(text, &mut captures);
        captures.is_match().then(|| captures.iter().map(|span| span.map_or("", |span| &text[span.range()])).collect())
    }

    /// All matches that do not overlap.
    pub fn find_all<'t>(&self, text: &'t str) -> impl Iterator<Item = &'t str> {
        self.0.find_iter(text).map(|found| &text[found.range()])
    }
}

fn is_deeper(hir: &Hir, levels: usize) -> bool {
    levels == 0 || hir.kind().subs().iter().any(|sub| is_deeper(sub, levels - 1))
}

/// Two generations: when the younger one is full, it replaces the older one.
#[derive(Default)]
struct Cache {
    young: HashMap<Box<str>, Arc<Regexp>>,
    young_bytes: usize,
    old: HashMap<Box<str>, Arc<Regexp>>,
}

impl Cache {
    fn get(&mut self, pattern: &str) -> Option<Arc<Regexp>> {
        if let Some(found) = self.young.get(pattern) {
            return Some(found.clone());
        }
        let found = self.old.remove(pattern)?;
        self.insert(pattern, &found);
        Some(found)
    }

    fn insert(&mut self, pattern: &str, compiled: &Arc<Regexp>) {
        if self.young_bytes >= CACHED_BYTES_MAX {
            self.old = std::mem::take(&mut self.young);
            self.young_bytes = 0;
        }
        self.young_bytes += compiled.0.memory_usage() + ENTRY_BYTES;
        self.young.insert(pattern.into(), compiled.clone());
    }
}

#[cfg(test)]
mod tests;
