//! Reads the bodies of writes. Only a few large or slow ones are in memory at a time, and users take turns.
//!
//! Such a request gives up its seat of priority and fairness, which others need. Instead, a user may have only so many.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http_body::Body as _;
use http_body_util::BodyExt;

use super::answer::{BODY_BYTES_MAX, too_large};
use super::authz::MASTERS;
use super::body::Body;
use super::costly::{LARGE_BYTES_MIN, party, too_many};
use skiff_base::turns::{Turn, Turns};
use skiff_object::{Status, User};

/// Bodies of up to 3 MiB each.
const TURNS_MAX: usize = 16;
const TURNS_PER_USER_MAX: usize = 4;
const DEMAND_PER_USER_MAX: usize = 32;
/// A small body that takes longer counts as large.
const SLOW: Duration = Duration::from_secs(1);
/// So much of a body that is too large is read before the answer. A client that is still writing sees only a broken pipe.
const DISCARD_BYTES_MAX: usize = 16 << 20;
const DISCARD_TIME_MAX: Duration = Duration::from_secs(10);

pub struct Uploads(Turns);

struct Reader {
    body: Body,
    /// Most bodies are one chunk, which needs no copy.
    first: Bytes,
    joined: BytesMut,
}

impl Default for Uploads {
    fn default() -> Self {
        Self(Turns::new(TURNS_MAX, TURNS_PER_USER_MAX))
    }
}

impl Uploads {
    /// The body, and the turn to keep for as long as it is in memory.
    pub async fn read(
        &self,
        user: &User,
        body: Body,
        leave_seat: impl FnOnce(),
    ) -> Result<(Bytes, Option<Turn>), Status> {
        let mut reader = Reader { body, first: Bytes::new(), joined: BytesMut::new() };
        let mut turn = None;
        if !user.in_group(MASTERS) {
            let is_complete =
                tokio::time::timeout(SLOW, reader.read_up_to(LARGE_BYTES_MIN)).await.unwrap_or(Ok(false))?;
            if is_complete {
                return Ok((reader.finish(), None));
            }
            leave_seat();
            turn = Some(self.take_turn(party(user)).await?);
        }

        if !reader.read_up_to(BODY_BYTES_MAX).await? {
            let _ = tokio::time::timeout(DISCARD_TIME_MAX, reader.discard()).await;
            return Err(too_large(BODY_BYTES_MAX));
        }
        Ok((reader.finish(), turn))
    }

    async fn take_turn(&self, party: &str) -> Result<Turn, Status> {
        if self.0.demand(party) >= DEMAND_PER_USER_MAX {
            return Err(too_many(format!(
                "{party} already has {DEMAND_PER_USER_MAX} large or slow writes in progress"
            )));
        }
        Ok(self.0.take(party).await)
    }
}

impl Reader {
    /// Returns false once the body is longer than `bytes_max`. Cancel-safe.
    async fn read_up_to(&mut self, bytes_max: usize) -> Result<bool, Status> {
        while self.first.len() + self.joined.len() <= bytes_max {
            let frame = if self.body.is_end_stream() { None } else { self.body.frame().await };
            let Some(frame) = frame else { return Ok(true) };
            let frame = frame.map_err(|error| Status::bad_request(format!("cannot read the body: {error}")))?;

            let Ok(chunk) = frame.into_data() else { continue };
            if self.first.is_empty() && self.joined.is_empty() {
                self.first = chunk;
            } else {
                self.joined.extend_from_slice(&std::mem::take(&mut self.first));
                self.joined.extend_from_slice(&chunk);
            }
        }
        Ok(false)
    }

    async fn discard(self) {
        let Self { mut body, first, joined } = self;
        drop((first, joined));

        let mut bytes = 0;
        while bytes < DISCARD_BYTES_MAX
            && let Some(Ok(frame)) = body.frame().await
        {
            bytes += frame.data_ref().map_or(0, Bytes::len);
        }
    }

    fn finish(self) -> Bytes {
        if self.joined.is_empty() { self.first } else { self.joined.freeze() }
    }
}

#[cfg(test)]
mod tests {

    use futures_util::{FutureExt, StreamExt, stream};

    use super::*;

    fn chunks(count: usize, len: usize) -> Body {
        Body::from_stream(stream::iter((0..count).map(move |index| Ok::<_, !>(vec![index as u8; len]))))
    }

    #[tokio::test]
    async fn bodies_are_joined_up_to_the_limit() {
        let uploads = Uploads::default();
        let user = User::service_account("a", "x");
        let (small, turn) = uploads.read(&user, chunks(3, 2), || ()).await.unwrap();
        assert_eq!((&small[..], turn.is_some()), (&[0, 0, 1, 1, 2, 2][..], false));

        let (large, turn) = uploads.read(&user, chunks(3, 1 << 20), || ()).await.unwrap();
        assert_eq!((large.len(), turn.is_some()), (BODY_BYTES_MAX, true));
        assert_eq!(uploads.read(&user, chunks(4, 1 << 20), || ()).await.err().unwrap().code(), 413);
    }

    #[tokio::test(start_paused = true)]
    async fn bodies_that_never_end_hold_up_only_their_own_namespace() {
        let uploads = Uploads::default();
        let accounts: Vec<_> = (0..40).map(|number| User::service_account("a", &number.to_string())).collect();
        let endless = || Body::from_stream(stream::pending::<Result<Bytes, !>>());
        let mut stalled: stream::FuturesUnordered<_> =
            accounts.iter().map(|it| uploads.read(it, endless(), || ())).collect();

        for _ in DEMAND_PER_USER_MAX..accounts.len() {
            assert_eq!(stalled.next().await.unwrap().err().unwrap().code(), 429);
        }
        let other = User::service_account("b", "x");
        assert!(uploads.read(&other, chunks(2, 1 << 20), || ()).now_or_never().unwrap().is_ok());
    }
}
