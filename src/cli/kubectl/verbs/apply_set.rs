//! ApplySets: members carry a label, and a parent object records in which kinds and namespaces to look for them.

use std::collections::BTreeSet;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use sha2::{Digest, Sha256};

use crate::discovery::qualify;
use crate::prelude::*;

pub const FLAG: &str = "--applyset=[configmaps/]NAME  Secret or ConfigMap that tracks the objects to prune";

const ID: &str = "applyset.kubernetes.io/id";
const PART_OF: &str = "applyset.kubernetes.io/part-of";
const TOOLING: &str = "applyset.kubernetes.io/tooling";
const KINDS: &str = "applyset.kubernetes.io/contains-group-kinds";
const NAMESPACES: &str = "applyset.kubernetes.io/additional-namespaces";

pub struct ApplySet {
    parent: Item,
    id: String,
    /// The parent before this command, or `null`.
    previous: Tree,
}

impl ApplySet {
    /// Labels the members. The parent then covers both them and the previous ones, in case the command is interrupted.
    pub fn begin(cx: &Context, members: &mut [Item]) -> Result<Self> {
        ensure!(cx.on("prune") && cx.has("namespace"), "--applyset requires --prune and --namespace");
        cx.exclusive(&["applyset", "selector", "all", "prune-allowlist"])?;
        let (kind, name) = cx.text("applyset").split_once('/').unwrap_or(("secrets", cx.text("applyset")));
        let parent = Item::reference(&cx.resource(kind)?, cx.namespace()?, name);
        ensure!(
            matches!(parent.resource.qualified().as_str(), "secrets" | "configmaps"),
            "the parent of an ApplySet must be a Secret or a ConfigMap"
        );
        let digest = Sha256::digest([name, parent.namespace(), parent.kind(), ""].join("."));
        let id = format!("applyset-{}-v1", BASE64_URL_SAFE_NO_PAD.encode(digest));
        let previous = parent.fetch_if_exists(cx)?.map(|live| live.object).unwrap_or_default();
        let is_own =
            previous.annotation(TOOLING).starts_with("kubectl/") && previous["metadata"]["labels"][ID] == id.as_str();
        ensure!(previous.is_null() || is_own, "{kind}/{name} exists and is not an ApplySet of kubectl");
        for member in members.iter_mut() {
            member.object["metadata"]["labels"][PART_OF] = id.as_str().into();
        }
        let set = Self { parent, id, previous };
        set.record(cx, members, &set.previous)?;
        Ok(set)
    }

    /// The objects on the server that were members before this command.
    pub fn previous_members(&self, cx: &Context) -> Result<Vec<Item>> {
        let mut found = Vec::new();
        for resource in cx.discovery()?.preferred() {
            if !listed(&self.previous, KINDS).contains(&qualify(&resource.kind, &resource.group)) {
                continue;
            }
            let mut namespaces =
                if resource.is_namespaced { listed(&self.previous, NAMESPACES) } else { BTreeSet::new() };
            namespaces.insert(self.parent.namespace().into());
            for all in namespaces.iter().map(|namespace| Item::reference(&resource, namespace, "")) {
                let request = Request::get(&all.collection()).query("labelSelector", &format!("{PART_OF}={}", self.id));
                found.extend(select::list(cx, request)?.into_iter().map(|object| all.with(object)));
            }
        }
        Ok(found)
    }

    /// After pruning, the parent covers only the current members.
    pub fn finish(&self, cx: &Context, members: &[Item]) -> Result<()> {
        self.record(cx, members, &Tree::Null)
    }

    fn record(&self, cx: &Context, members: &[Item], previous: &Tree) -> Result<()> {
        if cx.dry_run != DryRun::None {
            return Ok(());
        }
        let (mut kinds, mut namespaces) = (listed(previous, KINDS), listed(previous, NAMESPACES));
        kinds.extend(members.iter().map(|member| qualify(member.kind(), member.group())));
        namespaces.extend(members.iter().map(|member| member.namespace().to_owned()));
        namespaces.retain(|name| !name.is_empty() && name != self.parent.namespace());
        let [kinds, namespaces] = [kinds, namespaces].map(|names| Vec::from_iter(names).join(","));
        let (mut parent, tooling) = (self.parent.object.clone(), format!("kubectl/{}", skiff_base::version::VERSION));
        parent.set("metadata.labels", json!({ID: self.id}));
        parent.set("metadata.annotations", json!({TOOLING: tooling, KINDS: kinds, NAMESPACES: namespaces}));
        let request = write::PatchType::Apply.request(&self.parent.path(""), &parent);
        cx.send(request.query("fieldManager", "kubectl-applyset").query("force", "true")).map(drop)
    }
}

fn listed(parent: &Tree, annotation: &str) -> BTreeSet<String> {
    parent.annotation(annotation).split(',').filter(|name| !name.is_empty()).map(String::from).collect()
}
