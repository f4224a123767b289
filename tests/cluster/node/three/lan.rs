//! A LAN of network namespaces with this program as the switch: it forwards, delays or drops every frame. The kernel
//! only has to provide namespaces and TAP devices.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};
use std::fs::File;
use std::io::{Read, Write};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use skiff_base::rand::{RandRef, SystemRand};
use skiff_harness::network::{self, ip};
use skiff_harness::require_root;

use super::tap;

const FRAME_BYTES_MAX: usize = 2_048;
/// The index of this program's own interface.
pub const CLIENT: usize = 0;

/// Clones share the network; dropping the last one removes it.
#[derive(Clone)]
pub struct Lan(Arc<Inner>);

struct Inner {
    name: String,
    subnet: u32,
    taps: Vec<File>,
    impairments: Mutex<Impairments>,
    delayed: Mutex<DelayQueue>,
    arrived: Condvar,
}

/// Impairments of frames between servers. Only cuts apply to the client's frames.
struct Impairments {
    delay: Duration,
    loss_percent: u64,
    /// The machine whose link has the delay and the loss; `None` means all.
    only: Option<usize>,
    /// Blocked (source, destination) pairs.
    cuts: BTreeSet<(usize, usize)>,
    rand: RandRef,
    forwarded: u64,
}

#[derive(Default)]
struct DelayQueue {
    frames: BinaryHeap<Reverse<(Instant, u64, usize, Vec<u8>)>>,
    count: u64,
    has_ended: bool,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Lan {
    /// A network of `servers` namespaces, and of this one as number 0.
    pub fn new(servers: usize, seed: u64) -> Self {
        require_root();
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let id = std::process::id() + 83 * COUNT.fetch_add(1, Ordering::Relaxed);
        let (name, subnet) = (format!("skl{}", id % 100_000), id % 250);
        let mut taps = Vec::new();
        for number in 0..=servers {
            let device = format!("{name}c{number}");
            taps.push(tap::open(&device).expect("a TAP device: does /dev/net/tun exist?"));
            let hardware = format!("02:5f:00:00:00:{number:02x}");
            ip(&["link", "set", &device, "address", &hardware]);

            let space = format!("{name}-{number}");
            let mut place = Vec::new();
            if number != CLIENT {
                network::add_host(&space);
                ip(&["link", "set", &device, "netns", &space]);
                place = vec!["-n", &space];
            }
            let address = format!("10.213.{subnet}.{}/24", 10 + number);
            ip(&[&place[..], &["address", "add", &address, "dev", &device]].concat());
            ip(&[&place[..], &["link", "set", &device, "up"]].concat());
        }
        let rand = SystemRand::seeded(seed);
        let impairments = Impairments {
            delay: Duration::ZERO,
            loss_percent: 0,
            only: None,
            cuts: BTreeSet::new(),
            rand,
            forwarded: 0,
        };
        let (delayed, arrived) = (Mutex::default(), Condvar::new());
        let inner = Arc::new(Inner { name, subnet, taps, impairments: Mutex::new(impairments), delayed, arrived });
        for from in 0..=servers {
            let (device, inner) = (inner.taps[from].try_clone().expect("a TAP device"), Arc::downgrade(&inner));
            std::thread::spawn(move || forward(device, from, &inner));
        }
        let shared = inner.clone();
        std::thread::spawn(move || deliver_delayed(&shared));
        Self(inner)
    }

    /// Runs a command in a server's network namespace.
    pub fn command(&self, number: usize, program: &str) -> Command {
        network::command(&format!("{}-{number}", self.0.name), program)
    }

    pub fn address(&self, number: usize) -> String {
        format!("10.213.{}.{}", self.0.subnet, 10 + number)
    }

    fn impairments(&self) -> MutexGuard<'_, Impairments> {
        lock(&self.0.impairments)
    }

    /// Drops all frames from `from` to `to`.
    pub fn cut(&self, from: usize, to: usize) {
        self.impairments().cuts.insert((from, to));
    }

    /// Partitions `alone` from `others` in both directions.
    pub fn isolate(&self, alone: usize, others: &[usize]) {
        for other in others {
            self.cut(alone, *other);
            self.cut(*other, alone);
        }
    }

    pub fn worsen(&self, delay: Duration, loss_percent: u64) {
        let mut impairments = self.impairments();
        (impairments.delay, impairments.loss_percent, impairments.only) = (delay, loss_percent, None);
    }

    /// As [`Lan::worsen`], for the link of one machine.
    pub fn worsen_link(&self, number: usize, delay: Duration, loss_percent: u64) {
        let mut impairments = self.impairments();
        (impairments.delay, impairments.loss_percent, impairments.only) = (delay, loss_percent, Some(number));
    }

    pub fn heal(&self) {
        self.impairments().cuts.clear();
        self.worsen(Duration::ZERO, 0);
    }

    pub fn forwarded(&self) -> u64 {
        self.impairments().forwarded
    }
}

impl Drop for Lan {
    fn drop(&mut self) {
        // The thread for delayed frames holds another reference.
        if Arc::strong_count(&self.0) > 2 {
            return;
        }
        lock(&self.0.delayed).has_ended = true;
        self.0.arrived.notify_all();
        for number in 1..self.0.taps.len() {
            network::remove_namespace(&format!("{}-{number}", self.0.name));
        }
        let own = format!("{}c{CLIENT}", self.0.name);
        let _ = Command::new("ip").args(["link", "del", &own]).stderr(Stdio::null()).status();
    }
}

/// Forwards the frames of one interface to their destinations until the network is removed.
fn forward(mut device: File, from: usize, lan: &std::sync::Weak<Inner>) {
    let mut frame = vec![0; FRAME_BYTES_MAX];
    loop {
        // Reads fail while the interface is down.
        let Ok(len) = device.read(&mut frame) else {
            std::thread::sleep(Duration::from_millis(5));
            if lan.strong_count() == 0 { return } else { continue }
        };
        let Some(lan) = lan.upgrade() else { return };
        let frame = &frame[..len];
        let Some(target) = frame.first_chunk::<6>() else { continue };
        match target[0] & 1 {
            0 => lan.pass(from, usize::from(target[5]), frame),
            _ => (0..lan.taps.len()).filter(|to| *to != from).for_each(|to| lan.pass(from, to, frame)),
        }
    }
}

impl Inner {
    fn pass(&self, from: usize, to: usize, frame: &[u8]) {
        let delay = {
            let mut impairments = lock(&self.impairments);
            let is_affected =
                from != CLIENT && to != CLIENT && impairments.only.is_none_or(|it| it == from || it == to);
            let is_lost = is_affected && impairments.rand.next_u64() % 100 < impairments.loss_percent;
            if is_lost || to >= self.taps.len() || impairments.cuts.contains(&(from, to)) {
                return;
            }
            impairments.forwarded += 1;
            if is_affected { impairments.delay } else { Duration::ZERO }
        };
        if delay.is_zero() {
            return self.put(to, frame);
        }
        let mut delayed = lock(&self.delayed);
        delayed.count += 1;
        let entry = (Instant::now() + delay, delayed.count, to, frame.to_vec());
        delayed.frames.push(Reverse(entry));
        self.arrived.notify_all();
    }

    fn put(&self, to: usize, frame: &[u8]) {
        let _ = (&self.taps[to]).write_all(frame); // a full or removed interface drops it
    }
}

fn deliver_delayed(lan: &Inner) {
    let mut delayed = lock(&lan.delayed);
    while !delayed.has_ended {
        let wait = match delayed.frames.peek() {
            Some(Reverse((due, ..))) => due.saturating_duration_since(Instant::now()),
            None => Duration::from_secs(1),
        };
        if wait.is_zero() {
            if let Some(Reverse((_, _, to, frame))) = delayed.frames.pop() {
                drop(delayed);
                lan.put(to, &frame);
                delayed = lock(&lan.delayed);
            }
            continue;
        }
        delayed = lan.arrived.wait_timeout(delayed, wait).unwrap_or_else(PoisonError::into_inner).0;
    }
}
