//! A compact form of Service rules: a node keeps those of thousands of Services to compute changes.

use std::net::IpAddr;

use ipnet::IpNet;
use nftables::expr::{FibFlag, MetaKey};
use nftables::stmt::Statement;

use super::expr;
use crate::nft::Family;
use crate::nft::expr::{goto, is, is_local, is_not, jump, meta, named, network, set, source, text};
use crate::proxy::model::{Endpoint, Protocol};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rule {
    /// Replies must come back through this node.
    Masquerade,
    /// Masquerades only clients outside the pod CIDR.
    MasqueradeOutsiders,
    /// Sends packets to one of the endpoints.
    SendToOneOf(Protocol, Vec<Endpoint>),
    /// Sends clients that are in the set to the chain.
    GotoIfIn {
        set: String,
        chain: String,
    },
    GotoOneOf(Vec<String>),
    /// Adds the client to the set, or refreshes its timeout.
    Remember {
        set: String,
    },
    Goto(String),
    Jump(&'static str),
    GotoFromPods(String),
    GotoFromNode(String),
    DropUnlessFrom(Vec<IpNet>),
    Drop,
}

impl Rule {
    pub fn statements(&self, family: Family) -> Vec<Statement<'_>> {
        let source = || source(family);
        match self {
            Self::Masquerade => vec![expr::mark_for_masquerade()],
            Self::MasqueradeOutsiders => {
                vec![is_not(source(), named(super::CLUSTER)), expr::mark_for_masquerade()]
            }
            Self::SendToOneOf(protocol, endpoints) => {
                let endpoints: Vec<(IpAddr, u16)> = endpoints.iter().map(|to| (to.ip, to.port)).collect();
                let is_protocol = is(meta(MetaKey::L4proto), text(protocol.name()));
                vec![is_protocol, expr::translate_to_one_of(&endpoints)]
            }
            Self::GotoIfIn { set, chain } => vec![is(source(), named(set)), goto(chain)],
            Self::Goto(chain) => vec![goto(chain)],
            Self::Jump(chain) => vec![jump(chain)],
            Self::GotoFromPods(chain) => vec![is(source(), named(super::CLUSTER)), goto(chain)],
            Self::GotoFromNode(chain) => vec![is_local(FibFlag::Saddr), goto(chain)],
            Self::GotoOneOf(chains) => vec![expr::goto_one_of(chains)],
            Self::Remember { set } => vec![expr::update(set, source())],
            Self::DropUnlessFrom(networks) => {
                let networks = set(networks.iter().map(|range| network(*range)));
                vec![is_not(source(), networks), Statement::Drop(None)]
            }
            Self::Drop => vec![Statement::Drop(None)],
        }
    }
}
