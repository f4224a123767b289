//! A bounded cache of recently read object views.
//!
//! A view takes about as much memory as its JSON and parses in microseconds. A small cluster caches all views, a large
//! one those read often. Eviction uses the second-chance algorithm.

use std::any::Any;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

/// The cache's capacity. A pod's view takes about 2 KB.
const KEPT_MAX: usize = 16 << 10;
/// Maximum second chances per eviction.
const CHANCES: usize = 8;

/// The minimum number of dead entries that justifies a sweep.
const GONE_MIN: usize = KEPT_MAX / 32;

static KEPT: Mutex<VecDeque<Weak<CachedView>>> = Mutex::new(VecDeque::new());
/// The approximate number of entries whose object was dropped. They still take memory.
static GONE: AtomicUsize = AtomicUsize::new(0);

type AnyView = Arc<dyn Any + Send + Sync>;

/// The cache slot for one object's view.
#[derive(Default)]
pub(super) struct CachedView {
    view: Mutex<Option<AnyView>>,
    /// Whether it was read since it was last considered for eviction.
    was_read: AtomicBool,
}

impl CachedView {
    /// Returns the cached view, or parses and caches it.
    pub fn get(self: &Arc<Self>, parse: impl FnOnce() -> AnyView) -> AnyView {
        if let Some(view) = &*self.view.lock() {
            self.was_read.store(true, Ordering::Relaxed);
            return view.clone();
        }
        let view = parse();
        let is_new = self.view.lock().replace(view.clone()).is_none();
        if is_new {
            keep(&mut KEPT.lock(), self, KEPT_MAX);
        }
        view
    }
}

impl Drop for CachedView {
    fn drop(&mut self) {
        let was_kept = self.view.get_mut().is_some();
        if was_kept && GONE.fetch_add(1, Ordering::Relaxed) >= GONE_MIN {
            // If the lock is held by a drop or an insertion, the next drop sweeps instead.
            if let Some(mut kept) = KEPT.try_lock() {
                forget(&mut kept, &GONE);
            }
        }
    }
}

/// Removes dead entries once they are half of all entries.
fn forget(kept: &mut VecDeque<Weak<CachedView>>, gone: &AtomicUsize) {
    if 2 * gone.load(Ordering::Relaxed) >= kept.len() {
        gone.store(0, Ordering::Relaxed);
        kept.retain(|held| held.strong_count() > 0);
        kept.shrink_to(2 * kept.len());
    }
}

/// Adds an entry and evicts the oldest if there are more than `max`.
fn keep(kept: &mut VecDeque<Weak<CachedView>>, held: &Arc<CachedView>, max: usize) {
    kept.push_back(Arc::downgrade(held));
    let mut chances = CHANCES;
    while kept.len() > max {
        let Some(oldest) = kept.pop_front().and_then(|held| held.upgrade()) else { continue };
        if chances > 0 && oldest.was_read.swap(false, Ordering::Relaxed) {
            chances -= 1;
            kept.push_back(Arc::downgrade(&oldest));
        } else {
            *oldest.view.lock() = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn held(text: &'static str) -> Arc<CachedView> {
        Arc::new(CachedView { view: Mutex::new(Some(Arc::new(text))), was_read: AtomicBool::new(false) })
    }

    fn is_kept(held: &CachedView) -> bool {
        held.view.lock().is_some()
    }

    #[test]
    fn the_oldest_unread_view_is_evicted() {
        let mut kept = VecDeque::new();
        let views = ["a", "b", "c", "d"].map(held);
        views[..3].iter().for_each(|view| keep(&mut kept, view, 3));
        views[0].get(|| unreachable!("the view is cached"));
        keep(&mut kept, &views[3], 3);
        assert_eq!(views.each_ref().map(|view| is_kept(view)), [true, false, true, true]);
        ["e", "f", "g"].map(held).iter().for_each(|view| keep(&mut kept, view, 3));
        assert!(!is_kept(&views[0]), "its second chance is used up");
        assert_eq!(*views[0].get(|| Arc::new("again")).downcast::<&str>().unwrap(), "again");
    }

    #[test]
    fn dead_entries_are_purged_when_they_reach_half() {
        let views: Vec<_> = (0..8).map(|_| held("")).collect();
        let mut kept: VecDeque<_> = views.iter().map(Arc::downgrade).collect();
        let gone = AtomicUsize::new(3);
        let rest = views[3..].to_vec();
        drop(views);
        forget(&mut kept, &gone);
        assert_eq!(kept.len(), 8, "below the threshold");
        gone.store(4, Ordering::Relaxed);
        forget(&mut kept, &gone);
        assert_eq!((kept.len(), gone.into_inner()), (5, 0));
        assert!(rest.iter().all(|view| is_kept(view)));
    }

    #[test]
    fn one_view_is_evicted_even_if_all_were_read() {
        let mut kept = VecDeque::new();
        let views: Vec<_> = (0..2 * CHANCES).map(|_| held("")).collect();
        views.iter().for_each(|view| {
            view.was_read.store(true, Ordering::Relaxed);
            keep(&mut kept, view, views.len());
        });
        keep(&mut kept, &held("one more"), views.len());
        assert_eq!(views.iter().filter(|view| is_kept(view)).count(), views.len() - 1);
        assert_eq!(kept.len(), views.len());
    }
}
