//! Pushes, lists and removes the images of the cluster.
//!
//! A name changes only after the nodes have unpacked the new build. So a push that is refused leaves the earlier build in place.

use std::collections::{BTreeMap, BTreeSet};

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::{HeaderMap, StatusCode, header};
use serde::Deserialize;

use super::contents::parse;
use super::error::Error;
use super::{DIGEST_HEADER, Registry, respond};
use crate::nodes::PARALLEL_NODES_MAX;
use crate::report::{self, Placement, User};
use skiff_apiserver::answer::read_body_up_to;
use skiff_apiserver::extension::Reply;
use skiff_base::names::shortened;
use skiff_client::DeleteOptions;
use skiff_object::kind::{NODE, POD};
use skiff_object::tree::{json, to_tree};
use skiff_object::{ObjectRef, Options, Reason};
use skiff_runtime::containerd::image::PAUSE_IMAGE;
use skiff_runtime::containerd::oci::{DOCUMENT_BYTES_MAX, Descriptor, Manifest};
use skiff_runtime::images::cluster::api::{CLUSTER_IMAGE, Digest, Image, Presence, Refusal, Request, object_name};

const PUSHED_BY: &str = "image.skiff.io/pushed-by";
const FIELD_MANAGER: &str = "skiff-registry";
const NAMES_MAX: usize = 5;
/// An image must survive the loss of one machine from the start, if the cluster has a second Ready node.
const COPIES_MIN: usize = 2;

type Outcomes = BTreeMap<String, Result<(), Refusal>>;

pub struct Record {
    object: ObjectRef,
    pub image: Image,
}

impl Registry {
    /// Returns when every reachable node can start the image, or has failed to.
    pub(super) async fn push(
        &self,
        path: &str,
        name: &str,
        user: &str,
        headers: &HeaderMap,
        body: Body,
    ) -> Result<Response, Error> {
        if name == PAUSE_IMAGE {
            return Err(Error::invalid("NAME_INVALID", format!("{name} is skiff's own")));
        }
        let root = read_body_up_to(body, DOCUMENT_BYTES_MAX).await?;
        let media_type = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
        if !(Descriptor { media_type: media_type.into(), ..Descriptor::default() }).has_children() {
            return Err(Error::invalid(
                "MANIFEST_INVALID",
                format!("{media_type:.80?} is no type of an index or manifest"),
            ));
        }
        let image = self.describe(name, media_type, &root).await?;

        let prepared = match self.prepare(&image, root).await {
            Ok(prepared) => prepared,
            Err(error) => {
                self.nodes.ask_all::<()>(self.nodes.ready(), &Request::Discard(image)).await;
                return Err(error);
            }
        };
        self.write_record(&image, user).await?;
        tracing::info!(image = name, digest = %image.digest, user, "imported an image");

        let (willing, mut outcomes): (Outcomes, Outcomes) = prepared.into_iter().partition(|(_, it)| it.is_ok());
        outcomes.extend(self.supply_all(willing.into_keys().collect(), &Request::Converge { name: name.into() }).await);
        let presence = |node: &str| {
            if image.runs_on(&self.nodes.architecture(node)) { Presence::Runnable } else { Presence::Stored }
        };
        let nodes = outcomes.into_iter().map(|(node, outcome)| (node.clone(), outcome.map(|()| presence(&node))));
        let placement = self.placement(&image, nodes.collect(), Vec::new());

        let headers =
            [("location", path), (DIGEST_HEADER, image.digest.as_str()), ("content-type", "application/json")];
        respond(StatusCode::CREATED, &headers, serde_json::to_vec(&placement).map_err(Refusal::failed)?.into())
    }

    /// Has all Ready nodes get and unpack the build, and fails if the name must not stand for it.
    async fn prepare(&self, image: &Image, root: Bytes) -> Result<Outcomes, Error> {
        let present: BTreeSet<String> =
            self.nodes.stored(&NODE).iter().map(|node| self.nodes.architecture(node.key().name())).collect();
        if !present.iter().any(|architecture| image.runs_on(architecture)) {
            let wanted = shortened(present.iter().map(|it| format!("linux/{it}")), NAMES_MAX);
            let found = match image.architectures.as_slice() {
                [] => "is no complete image for Linux".to_owned(),
                some => format!("is built for {}", shortened(some.iter().map(|it| format!("linux/{it}")), NAMES_MAX)),
            };
            return Err(Error::invalid(
                "MANIFEST_INVALID",
                format!("{} {found}, but the nodes are {wanted}", image.name),
            ));
        }

        self.store_document(&image.digest, root).await?;
        let outcomes = self.supply_all(self.nodes.ready(), &Request::Prepare(image.clone())).await;
        let users = self.users().remove(&image.name).unwrap_or_default();
        match obstacle(&outcomes, &users, |node| image.runs_on(&self.nodes.architecture(node))) {
            Some(why) => Err(Refusal::failed(format!("{} was not imported: {why}", image.name)).into()),
            None => Ok(outcomes),
        }
    }

    async fn supply_all(&self, nodes: Vec<String>, request: &Request) -> Outcomes {
        let work = stream::iter(nodes).map(|node| async move {
            let outcome = self.nodes.supply(&node, request, None).await;
            (node, outcome)
        });
        work.buffer_unordered(PARALLEL_NODES_MAX).collect().await
    }

    async fn write_record(&self, image: &Image, user: &str) -> Result<(), Error> {
        let object = json!({
            "metadata": {"name": object_name(&image.name), "annotations": {PUSHED_BY: user}},
            "spec": to_tree(image),
        });
        match self.client.apply(&CLUSTER_IMAGE, object, FIELD_MANAGER, true).await {
            Ok(_) => Ok(()),
            Err(status) if status.is(Reason::NotFound) => {
                Err(Refusal::failed("the cluster has no ClusterImages yet: upgrade all servers, and try again").into())
            }
            Err(status) => Err(status.into()),
        }
    }

    /// Takes a manifest that an index will name.
    pub(super) async fn receive_manifest(&self, path: &str, digest: &Digest, body: Body) -> Result<Response, Error> {
        let manifest = read_body_up_to(body, DOCUMENT_BYTES_MAX).await?;
        parse::<Manifest>(&manifest)?;
        self.store_document(digest, manifest).await?;
        respond(StatusCode::CREATED, &[("location", path), (DIGEST_HEADER, digest.as_str())], Body::empty())
    }

    async fn store_document(&self, digest: &Digest, document: Bytes) -> Result<(), Refusal> {
        self.store(digest, document.len() as u64, stream::iter([Ok(document)]).boxed()).await
    }

    pub(super) async fn send_tagged(&self, name: &str) -> Result<Response, Error> {
        let Record { image, .. } = self.record(name).await?;
        self.send_manifest(&image.digest, Some(image.media_type)).await
    }

    pub(super) async fn send_manifest(&self, digest: &Digest, media_type: Option<String>) -> Result<Response, Error> {
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Head {
            media_type: Option<String>,
        }

        let holder = self.nodes.locate(std::slice::from_ref(digest)).await.remove(digest);
        let holder =
            holder.ok_or_else(|| Error::not_found("MANIFEST_UNKNOWN", format!("no reachable node has {digest}")))?;
        let manifest = self.read_document(&holder.node, digest).await?;

        // Only OCI's manifests may leave their type out.
        let media_type = media_type.or(parse::<Head>(&manifest)?.media_type);
        let media_type = media_type.as_deref().unwrap_or("application/vnd.oci.image.manifest.v1+json");
        respond(StatusCode::OK, &[("content-type", media_type), (DIGEST_HEADER, digest.as_str())], manifest.into())
    }

    pub(super) async fn tags(&self, repository: &str) -> Result<Response, Error> {
        let records = self.records_of(repository).await?;
        let tags: BTreeSet<_> = records.iter().filter_map(|it| Some(it.image.name.rsplit_once(':')?.1)).collect();
        Ok(Reply::json(&serde_json::json!({"name": repository, "tags": tags})).into_response())
    }

    pub(super) async fn list(&self) -> Result<Vec<Placement>, Error> {
        let mut images: Vec<Image> = self.records().await?.into_iter().map(|record| record.image).collect();
        images.sort_by(|one, other| one.name.cmp(&other.name));
        let asked = if images.is_empty() { Vec::new() } else { self.nodes.ready() };
        let answers = self.nodes.ask_all::<Vec<Presence>>(asked, &Request::Inspect(images.clone())).await;

        let users = self.users();
        let mut placements = Vec::new();
        for (at, image) in images.iter().enumerate() {
            let nodes = answers.iter().map(|(node, answer)| {
                let presence = answer.as_ref().map(|all| all.get(at).copied().unwrap_or(Presence::Missing));
                (node.clone(), presence.map_err(Refusal::clone))
            });
            placements.push(self.placement(image, nodes.collect(), report::users_of(&users, image)));
        }
        Ok(placements)
    }

    /// A node that is away keeps its copy until garbage collection needs the room.
    pub(super) async fn remove(&self, records: Vec<Record>, is_forced: bool) -> Result<Response, Error> {
        if records.is_empty() {
            return Err(Error::not_found("MANIFEST_UNKNOWN", "no image of the cluster has this digest"));
        }
        let users = self.users();
        let mut uses = records.iter().map(|it| (&it.image.name, report::users_of(&users, &it.image)));
        if !is_forced && let Some((name, pods)) = uses.find(|(_, pods)| !pods.is_empty()) {
            let pods = shortened(pods.iter().map(|user| &user.pod), NAMES_MAX);
            let why = format!("{name} is used by {pods}: delete these pods first, or use `skiff image remove --force`");
            return Err(Error::new(StatusCode::CONFLICT, "DENIED", why));
        }

        for Record { object, image } in records {
            // A build that is pushed meanwhile stays.
            let options =
                DeleteOptions { resource_version: Some(object.revision().to_string()), ..DeleteOptions::default() };
            self.client.delete(&CLUSTER_IMAGE, object.key(), &options).await?;
            for (node, answer) in self.nodes.ask_all::<()>(self.nodes.ready(), &Request::Remove(image)).await {
                if let Err(refusal) = answer {
                    tracing::warn!(node, %refusal, "a removed image is left to the node's garbage collection");
                }
            }
        }
        respond(StatusCode::ACCEPTED, &[], Body::empty())
    }

    pub(super) async fn record(&self, name: &str) -> Result<Record, Error> {
        let found = self.client.find(&CLUSTER_IMAGE, "", &object_name(name)).await?.and_then(Record::read);
        found.ok_or_else(|| Error::not_found("MANIFEST_UNKNOWN", format!("{name} is no image of the cluster")))
    }

    pub(super) async fn records_of(&self, repository: &str) -> Result<Vec<Record>, Error> {
        let mut records = self.records().await?;
        records.retain(|record| record.image.name.rsplit_once(':').is_some_and(|(own, _)| own == repository));
        Ok(records)
    }

    async fn records(&self) -> Result<Vec<Record>, Error> {
        let list = self.client.list(&CLUSTER_IMAGE, "", Options::default()).await?;
        Ok(list.items.into_iter().filter_map(Record::read).collect())
    }

    fn users(&self) -> BTreeMap<String, Vec<User>> {
        report::users(&self.nodes.stored(&POD))
    }

    /// Adds the nodes that were not asked.
    fn placement(
        &self,
        image: &Image,
        mut nodes: BTreeMap<String, Result<Presence, Refusal>>,
        users: Vec<User>,
    ) -> Placement {
        for node in self.nodes.stored(&NODE) {
            nodes
                .entry(node.key().name().into())
                .or_insert_with(|| Err(Refusal::Unreachable("it is not Ready".into())));
        }
        Placement {
            name: image.name.clone(),
            digest: image.digest.to_string(),
            bytes: image.bytes(),
            architectures: image.architectures.clone(),
            nodes,
            users,
        }
    }
}

impl Record {
    fn read(object: ObjectRef) -> Option<Self> {
        Some(Self { image: Image::read(&object)?, object })
    }
}

/// Says why a name must not stand for a build with these outcomes. `can_run` tells the nodes of the build's architectures.
fn obstacle(outcomes: &Outcomes, users: &[User], can_run: impl Fn(&str) -> bool) -> Option<String> {
    let holders = Vec::from_iter(outcomes.iter().filter(|(_, outcome)| outcome.is_ok()).map(|(node, _)| node));
    let is_away = |refusal: &Refusal| matches!(refusal, Refusal::Unreachable(_) | Refusal::Unsupported);
    let failures =
        outcomes.iter().filter_map(|(node, outcome)| Some((node, outcome.as_ref().err().filter(|it| !is_away(it))?)));

    let is_unproven = !holders.iter().any(|node| can_run(node));
    for (node, refusal) in failures {
        // The pods on that node could no longer be replaced.
        let is_needed = users.iter().any(|user| user.node == *node);
        if is_unproven || is_needed || holders.len() < COPIES_MIN {
            return Some(format!("node {node}: {refusal}"));
        }
    }
    if let Some(user) = users.iter().find(|user| outcomes.contains_key(&user.node) && !can_run(&user.node)) {
        return Some(format!("it is not built for the architecture of node {}, where {} uses it", user.node, user.pod));
    }
    is_unproven.then(|| "no node of its architecture is within reach".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is a node: `o` has the build, `f` is full, `a` is away, and `x` has it for another architecture.
    fn is_accepted(nodes: &str, user_on: Option<usize>) -> bool {
        let outcome = |state| match state {
            'f' => Err(Refusal::NoRoom(String::new())),
            'a' => Err(Refusal::Unreachable(String::new())),
            _ => Ok(()),
        };
        let names = Vec::from_iter(nodes.char_indices().map(|(at, state)| format!("{state}{at}")));
        let outcomes = names.iter().cloned().zip(nodes.chars().map(outcome)).collect();
        let users = Vec::from_iter(user_on.map(|at| User { pod: "ns/pod".into(), node: names[at].clone() }));
        obstacle(&outcomes, &users, |node| !node.starts_with('x')).is_none()
    }

    #[test]
    fn a_build_needs_a_node_that_has_unpacked_it_and_a_second_copy_if_a_node_could_take_one() {
        assert_eq!(["o", "oa", "ox", "oof"].map(|nodes| is_accepted(nodes, None)), [true; 4]);
        assert_eq!(["f", "a", "xa", "of", "xxf"].map(|nodes| is_accepted(nodes, None)), [false; 5]);
    }

    #[test]
    fn a_build_does_not_replace_one_whose_pod_could_have_no_successor() {
        assert!(!is_accepted("oof", Some(2)) && !is_accepted("oox", Some(2)));
        assert!(is_accepted("oof", Some(0)) && is_accepted("ooa", Some(2)));
    }
}
