//! The replicated volumes of a cluster, as the commands read and describe them.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use serde::Serialize;

use super::api::{self, Api};
use super::text::{age, plain};
use skiff_admin::table::table;
use skiff_object::kind::NODE;
use skiff_object::view::Node;
use skiff_object::{Reason, Timestamp};
use skiff_volume_api::replicated::{Health, REPLICATED_VOLUME, ReplicatedVolume};

#[derive(Default)]
pub struct Copies {
    pub volumes: Vec<ReplicatedVolume>,
    /// Whether each node is ready, unless it is out of service.
    nodes: BTreeMap<String, bool>,
}

/// What `skiff volume list` shows of a replicated volume.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Row {
    claim: String,
    name: String,
    state: &'static str,
    owner_node: String,
    standby_node: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    resync_percent: Option<u8>,
    comparison_time: Option<Timestamp>,
    message: String,
}

impl Copies {
    /// A tenant sees none, and neither does anybody in a cluster whose servers are too old for them.
    pub async fn read(api: &Api) -> Result<Self> {
        let objects = match api.list(&REPLICATED_VOLUME, "").await {
            Err(status) if status.is(Reason::Forbidden) || status.code() == Reason::NotFound.code() => Vec::new(),
            objects => objects.context("cannot list the replicated volumes")?,
        };
        if objects.is_empty() {
            return Ok(Self::default());
        }

        let volumes = objects.iter().map(ReplicatedVolume::read).collect::<Result<_, _>>();
        let nodes = api.list(&NODE, "").await.context("cannot list the nodes")?;
        let nodes = nodes.iter().filter(|node| !node.view::<Node>().is_out_of_service());
        Ok(Self {
            volumes: volumes.context("cannot read a replicated volume: use the servers' version of skiff")?,
            nodes: nodes.map(|node| (node.key().name().to_owned(), node.view::<Node>().is_ready())).collect(),
        })
    }

    pub fn find(&self, name: &str) -> Option<&ReplicatedVolume> {
        self.volumes.iter().find(|volume| volume.name() == name)
    }

    pub fn is_up(&self, node: &str) -> bool {
        self.nodes.get(node) == Some(&true)
    }

    pub fn is_given_up(&self, node: &str) -> bool {
        !self.nodes.contains_key(node)
    }

    pub fn health(&self, volume: &ReplicatedVolume) -> Health {
        volume.status.health(|node| self.is_up(node))
    }

    pub fn row(&self, volume: &ReplicatedVolume) -> Row {
        let (state, resync_percent) = match self.health(volume) {
            Health::Unplaced => ("Pending", None),
            Health::Paired => ("TwoCopies", None),
            Health::Resyncing(percent) => ("Resyncing", Some(percent)),
            Health::OneCopy => ("OneCopy", None),
            Health::Recovering => ("Recovering", None),
            Health::Undecided => ("Undecided", None),
        };
        Row {
            claim: volume.spec.claim.clone(),
            name: volume.name().into(),
            state,
            owner_node: volume.status.owner_node.clone(),
            standby_node: volume.status.standby_node.clone(),
            resync_percent,
            comparison_time: volume.status.comparison_time,
            message: volume.status.obstacle().unwrap_or_default(),
        }
    }
}

pub fn rows_as_text(rows: &[Row]) -> String {
    fn or_dash(node: &str) -> String {
        if node.is_empty() { "-".into() } else { plain(node) }
    }
    table::<Row>(
        rows,
        &[
            ("CLAIM", |it| plain(&it.claim)),
            ("STATE", |it| it.resync_percent.map_or(it.state.into(), |percent| format!("{} {percent} %", it.state))),
            ("OWNER", |it| or_dash(&it.owner_node)),
            ("STANDBY", |it| or_dash(&it.standby_node)),
            ("COMPARED", |it| it.comparison_time.map_or("-".into(), |at| format!("{} ago", age(Some(at), api::now())))),
            ("MESSAGE", |it| plain(&it.message)),
        ],
    )
}
