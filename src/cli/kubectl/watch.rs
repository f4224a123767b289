//! Watches, and waiting for an object to reach a state.

use std::time::{Duration, Instant};

use hyper::body::Incoming;

use super::api::{Api, BODY_BYTES_MAX, next_chunk};
use super::error::ApiError;
use super::prelude::*;
use skiff_object::schema::decode_untyped;

/// Pause before a watch that ended is started again.
const RELIST_DELAY: Duration = Duration::from_millis(500);

#[derive(Debug, thiserror::Error)]
#[error("timed out waiting for the condition")]
pub struct TimedOut;

/// `None` waits forever.
pub type Deadline = Option<Instant>;

pub struct Watch<'a> {
    api: &'a Api,
    body: Incoming,
    buffer: Vec<u8>,
    request_deadline: Deadline,
}

impl<'a> Watch<'a> {
    pub fn start(cx: &'a Context, list: Request, resource_version: &str) -> Result<Self> {
        let api = cx.api()?;
        let body =
            api.run(api.open(&list.query("watch", "true").query("resourceVersion", resource_version)))?.into_body();
        Ok(Self { api, body, buffer: Vec::new(), request_deadline: Instant::now().checked_add(api.timeout) })
    }

    /// Whether `--request-timeout` has passed.
    pub(crate) fn has_timed_out(&self) -> bool {
        remaining(self.request_deadline).is_zero()
    }

    /// The next event; `None` when the watch ends or the deadline passes.
    pub fn next(&mut self, deadline: Deadline) -> Result<Option<Tree>> {
        loop {
            if let Some(end) = self.buffer.iter().position(|byte| *byte == b'\n') {
                let mut event = decode_untyped(self.buffer.drain(..=end).as_slice())?.tree;
                ensure!(event["type"] != "ERROR", ApiError(event["object"].take()));
                return Ok(Some(event));
            }
            ensure!(self.buffer.len() < BODY_BYTES_MAX, "a watch event is too large");
            let limit = remaining(deadline).min(remaining(self.request_deadline));
            let chunk =
                self.api.runtime.block_on(async { tokio::time::timeout(limit, next_chunk(&mut self.body)).await });
            let Some(chunk) = chunk.unwrap_or(Ok(None))? else { return Ok(None) };
            self.buffer.extend_from_slice(&chunk);
        }
    }
}

/// The deadline of `--timeout`, where 0 means none.
pub fn deadline(cx: &Context) -> Deadline {
    cx.duration("timeout").filter(|limit| !limit.is_zero()).map(|limit| Instant::now() + limit)
}

pub fn remaining(deadline: Deadline) -> Duration {
    deadline.map_or(Duration::MAX, |deadline| deadline.saturating_duration_since(Instant::now()))
}

/// A list request that selects one object.
pub fn by_name(item: &Item) -> Request {
    let name = item.name().replace('\\', "\\\\").replace(',', "\\,").replace('=', "\\=");
    Request::get(&item.collection()).query("fieldSelector", &format!("metadata.name={name}"))
}

/// Waits until `is_done` accepts an object of the list, and returns it. A missing object is `null`.
pub fn until(
    cx: &Context,
    list: Request,
    deadline: Deadline,
    is_done: &mut dyn FnMut(&Tree) -> Result<bool>,
) -> Result<Tree> {
    loop {
        let mut current = cx.send(list.clone())?;
        let object = select::list_items(&mut current).pop().unwrap_or_default();
        if is_done(&object)? {
            return Ok(object);
        }
        ensure!(!remaining(deadline).is_zero(), TimedOut);
        let mut watch = Watch::start(cx, list.clone(), current.text("metadata.resourceVersion"))?;
        // After an error of the watch, the next list either recovers or fails with the cause.
        while let Ok(Some(mut event)) = watch.next(deadline) {
            let object = if event["type"] == "DELETED" { Tree::Null } else { event["object"].take() };
            if is_done(&object)? {
                return Ok(object);
            }
        }
        std::thread::sleep(RELIST_DELAY.min(remaining(deadline)));
    }
}

/// Waits until the object is gone, or replaced by another one with its name.
pub fn until_deleted(cx: &Context, item: &Item, deadline: Deadline) -> Result<()> {
    let mut is_gone = |now: &Tree| Ok(now.is_null() || now.text("metadata.uid") != item.text("metadata.uid"));
    until(cx, by_name(item), deadline, &mut is_gone).map(drop).map_err(|error| name_timeout(error, item))
}

/// Adds the object's name to a timeout.
pub fn name_timeout(error: anyhow::Error, item: &Item) -> anyhow::Error {
    if error.is::<TimedOut>() { anyhow!("{error} on {}/{}", item.resource.plural, item.name()) } else { error }
}
