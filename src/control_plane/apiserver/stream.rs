//! Watches over HTTP: events written one after another as they happen.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::stream::Fuse;
use futures_util::{Stream, StreamExt};
use http::header::{self, HeaderValue};

use skiff_object::codec::json::to_json;
use skiff_object::tree::{Tree, json};
use skiff_object::{Call, Encoding, Event, ObjectRef, Revision, Status, Verb};
use skiff_resources::Resource;
use skiff_resources::table::Rows;
use skiff_transport::listener::rarely;
use skiff_transport::websocket;

use super::answer::{Answer, LongRunningResponse, write};
use super::body::{Body, BoxError};
use super::context::RequestContext;
use super::flow::Seat;
use super::negotiate::{self, Format, Shape};
use super::node_sync::Whole;
use super::pipeline::{Api, Events};
use super::respond::{EncodedResponse, Include, View};
use super::watch_socket::{self, Messages};
use super::{encode, options};

/// No more events are added to a chunk of this size.
const JOINED_BYTES: usize = 12 * 1024;

/// Responds with the requested event stream.
pub fn watch(api: &Arc<Api>, mut context: RequestContext, resource: Arc<Resource>) -> Result<Answer, Status> {
    let format = negotiate::accept_for(&resource, "", Verb::Watch, context.header(header::ACCEPT), false)?;
    let target = context.line.target.clone().unwrap_or_default();
    let mut options = options::read(&context.line, Verb::Watch, None)?;
    if !target.name.is_empty() {
        options.field_selector = match options.field_selector.as_str() {
            "" => format!("metadata.name={}", target.name),
            other => format!("{other},metadata.name={}", target.name),
        };
    }
    let for_node = Whole::of(&context)?;
    if for_node.is_some() {
        options.allow_watch_bookmarks = false;
        // The cluster was restored, or this server lags: only a list can tell what the node has missed.
        if options.resource_version.parse().is_ok_and(|known| Revision(known) > api.state().revision()) {
            return Err(Status::expired("the resource version is newer than the cluster's"));
        }
    }
    let scope = match (target.name.is_empty(), target.namespace.is_empty()) {
        (false, _) => "resource",
        (true, false) => "namespace",
        (true, true) => "cluster",
    };
    let counted = api
        .metrics
        .long_running
        .with(&["WATCH", &target.group, &target.version, &target.resource, "", scope, "apiserver"])
        .hold();
    let sent = api.metrics.watch_events.with(&[&target.group, &target.version, &target.resource]);
    let sizes = api.metrics.watch_sizes.with(&[&target.group, &target.version, &target.resource]);
    let view = View {
        include: View::include(&context.line, format)?,
        version: target.version.clone(),
        format,
        gzip: false,
        now: api.now(),
        resource,
    };
    let call = Call {
        user: context.user.clone(),
        verb: Verb::Watch,
        target: skiff_object::Target { name: String::new(), ..target },
        options,
        body: Default::default(),
        user_agent: context.header(header::USER_AGENT).into(),
    };
    let mut writer = Writer { view, api: api.clone(), rows: None };
    let watching = api.flow.estimates().watching(&context.line);
    let events =
        InitializingWatch { events: api.watch_authorized(call, for_node.as_ref())?, seat: context.take_seat() };
    let frames = events.filter_map(move |event| {
        let _held = (&watching, &counted);
        if writer.view.format.shape == Shape::Table {
            writer.view.now = writer.api.now();
        }
        let frame = match &for_node {
            Some(whole) => whole.event(event),
            None => Some(writer.event(event)),
        };
        if let Some(frame) = &frame {
            sent.add(1);
            sizes.observe_number(frame.len() as f64);
        }
        std::future::ready(frame)
    });
    // A silent watch would keep its client from looking for a server that has news.
    let no_quorum = rarely(api.store.until_quorum_is(false));
    if let Some(client) = context.take_upgrade().filter(|_| websocket::is_upgrade(&context.headers)) {
        let messages = Messages { events: frames.take_until(no_quorum).boxed(), encoding: format.encoding };
        return watch_socket::accept(api, &context.headers, client, messages);
    }

    let chunks = Joined(frames.fuse()).take_until(no_quorum);
    let content_type = match format.encoding {
        Encoding::Protobuf => "application/vnd.kubernetes.protobuf;stream=watch".into(),
        encoding => negotiate::content_type(encoding).into(),
    };
    let mut answer = write(EncodedResponse { code: 200, content_type, gzip: false, body: Body::from_stream(chunks) });
    answer.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache, private"));
    answer.extensions_mut().insert(LongRunningResponse);
    Ok(answer)
}

/// The events of a watch. It holds its seats until the stream first becomes idle.
struct InitializingWatch {
    events: Events,
    seat: Option<Seat>,
}

impl Stream for InitializingWatch {
    type Item = Result<Event, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let polled = self.events.as_mut().poll_next(context);
        if polled.is_pending() {
            self.seat.iter_mut().for_each(Seat::settle);
        }
        polled
    }
}

/// Joins the encoded events that are ready into one chunk. Both sides spend more on a chunk than on its bytes.
struct Joined<S>(Fuse<S>);

impl<S: Stream<Item = Vec<u8>> + Unpin> Stream for Joined<S> {
    type Item = Result<Bytes, BoxError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Some(mut chunk) = ready!(self.0.poll_next_unpin(context)) else { return Poll::Ready(None) };
        while chunk.len() < JOINED_BYTES
            && let Poll::Ready(Some(next)) = self.0.poll_next_unpin(context)
        {
            chunk.reserve(JOINED_BYTES - chunk.len());
            chunk.extend_from_slice(&next);
        }
        Poll::Ready(Some(Ok(chunk.into())))
    }
}

struct Writer {
    view: View,
    api: Arc<Api>,
    /// Set with the first Table, which has the column definitions.
    rows: Option<Rows>,
}

impl Writer {
    /// Encodes one event.
    fn event(&mut self, event: Result<Event, Status>) -> Vec<u8> {
        match event {
            Ok(Event::Added(object)) => self.of("ADDED", &object),
            Ok(Event::Modified { object, .. }) => self.of("MODIFIED", &object),
            Ok(Event::Deleted(object)) => self.of("DELETED", &object),
            Ok(Event::Bookmark { revision, initial_done }) => {
                let object = self.bookmark(revision, initial_done);
                self.frame("BOOKMARK", object)
            }
            Ok(Event::Patched(_)) => self.error(&Status::internal("the store has no deltas")),
            Err(status) => self.error(&status),
        }
    }

    fn of(&mut self, kind: &str, object: &ObjectRef) -> Vec<u8> {
        let written = match (self.view.format.shape, self.view.protobuf_form()) {
            (Shape::Table, _) => Ok(self.table(&object.bytes())),
            (Shape::Whole | Shape::PartialObject, Some(form)) => {
                self.api.recent_events.get(object, form, || self.view.one(object))
            }
            _ => self.view.one(object),
        };
        match written {
            Ok(bytes) => self.frame(kind, bytes),
            Err(status) => self.error(&status),
        }
    }

    fn table(&mut self, json: &[u8]) -> Bytes {
        let is_first = self.rows.is_none();
        self.view.table_event(self.rows.get_or_insert_with(|| self.view.rows()), json, is_first)
    }

    fn error(&self, status: &Status) -> Vec<u8> {
        let format = Format { shape: Shape::Whole, ..self.view.format };
        self.frame("ERROR", encode::status(&status.to_json(), format))
    }

    /// A bookmark: an object with only a resource version. In a Table it has a normal row.
    fn bookmark(&mut self, revision: Revision, initial_done: bool) -> Bytes {
        let mut metadata = json!({"resourceVersion": revision.to_string()});
        if initial_done {
            metadata["annotations"] = json!({"k8s.io/initial-events-end": "true"});
        }
        let resource = &self.view.resource;
        let (kind, api_version) = match self.view.format.shape {
            Shape::Whole | Shape::Table => (resource.kind.to_string(), resource.api_version(&self.view.version)),
            _ => ("PartialObjectMetadata".into(), format!("meta.k8s.io/{}", self.view.format.meta)),
        };
        let tree: Tree = json!({"kind": kind, "apiVersion": api_version, "metadata": metadata});
        match self.view.format.shape {
            Shape::Table => {
                // The row must mark the end of the initial events, even if `includeObject` is `None`.
                let include = self.view.include;
                if initial_done && include == Include::None {
                    self.view.include = Include::Metadata;
                }
                let table = self.table(&to_json(&tree, None));
                self.view.include = include;
                table
            }
            Shape::Whole => {
                let version = resource.version(&self.view.version).unwrap_or(&resource.versions[0]);
                encode::object(&tree, version, self.view.format)
            }
            _ => encode::plain(&tree, self.view.format),
        }
    }

    fn frame(&self, kind: &str, object: Bytes) -> Vec<u8> {
        match self.view.format.encoding {
            Encoding::Protobuf => encode::protobuf_event(kind, &object).into(),
            _ => [b"{\"type\":\"", kind.as_bytes(), b"\",\"object\":", object.trim_ascii_end(), b"}\n"].concat(),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::StreamExt;
    use http_body_util::{BodyStream, Full};

    use super::*;
    use crate::tests::world;
    use skiff_object::tree::TreePath;

    #[tokio::test]
    async fn the_bookmark_after_the_initial_events_has_a_row_in_a_table() {
        let world = world().await;
        let query = "watch=1&sendInitialEvents=true&allowWatchBookmarks=true&resourceVersionMatch=NotOlderThan";
        for (include, rows) in [("Metadata", "PartialObjectMetadata"), ("Object", "Namespace"), ("None", "")] {
            let request = http::Request::get(format!("/api/v1/namespaces?{query}&includeObject={include}"))
                .header("accept", "application/json;as=Table;g=meta.k8s.io;v=v1")
                .body(Full::<Bytes>::default());
            let answer = world.api.answer(request.unwrap(), &world.admin()).await;
            let mut frames = BodyStream::new(answer.into_body());
            let chunk = frames.next().await.unwrap().unwrap().into_data().unwrap();
            let events: Vec<Tree> = serde_json::Deserializer::from_slice(&chunk).into_iter().flatten().collect();
            let [added, bookmark] = &events[..] else { panic!("both are ready, so they are joined: {events:?}") };
            assert_eq!((added.text("type"), bookmark.text("type")), ("ADDED", "BOOKMARK"));
            assert_eq!(added.items("object.rows")[0].text("object.kind"), rows);
            let row = &bookmark.items("object.rows")[0]["object"];
            assert_eq!(row["metadata"]["annotations"], json!({"k8s.io/initial-events-end": "true"}), "{include}");
            assert_eq!(bookmark["object"]["columnDefinitions"], Tree::Null, "column definitions were already sent");
        }
    }
}
