//! Constructors for the expressions and statements of rules.

use std::borrow::Cow;
use std::collections::HashSet;
use std::net::IpAddr;

use ipnet::{IpNet, Ipv6Net};
use nftables::expr::{
    CT, Expression, Fib, FibFlag, FibResult, Meta, MetaKey, NamedExpression, Payload, PayloadBase, PayloadField,
    PayloadRaw, Prefix, Range, SetItem, Verdict,
};
use nftables::stmt::{JumpTarget, Match, Operator, Statement, VerdictMap};

use super::Family;

pub fn text<'a>(text: impl Into<Cow<'a, str>>) -> Expression<'a> {
    Expression::String(text.into())
}

pub fn address(ip: IpAddr) -> Expression<'static> {
    text(ip.to_string())
}

pub fn number(number: u16) -> Expression<'static> {
    Expression::Number(number.into())
}

/// A named set, or the keys of a named map.
pub fn named(set: &str) -> Expression<'static> {
    text(format!("@{set}"))
}

pub fn network(network: IpNet) -> Expression<'static> {
    let len = network.prefix_len().into();
    Expression::Named(NamedExpression::Prefix(Prefix { addr: Box::new(address(network.network())), len }))
}

pub fn range<'a>(first: Expression<'a>, last: Expression<'a>) -> Expression<'a> {
    Expression::Range(Box::new(Range { range: [first, last] }))
}

pub fn concat(parts: Vec<Expression>) -> Expression {
    Expression::Named(NamedExpression::Concat(parts))
}

pub fn set<'a>(items: impl IntoIterator<Item = Expression<'a>>) -> Expression<'a> {
    Expression::Named(NamedExpression::Set(items.into_iter().map(SetItem::Element).collect()))
}

fn header(protocol: &'static str, field: &'static str) -> Expression<'static> {
    let field = PayloadField { protocol: protocol.into(), field: field.into() };
    Expression::Named(NamedExpression::Payload(Payload::PayloadField(field)))
}

pub fn source(family: Family) -> Expression<'static> {
    header(family.header(), "saddr")
}

pub fn destination(family: Family) -> Expression<'static> {
    header(family.header(), "daddr")
}

/// The ICMPv6 message type.
pub fn icmpv6_type() -> Expression<'static> {
    header("icmpv6", "type")
}

pub(crate) fn hop_limit() -> Expression<'static> {
    header("ip6", "hoplimit")
}

/// Returns the first EtherType of a frame, which is that of its VLAN tag if it has one.
pub(crate) fn ether_type() -> Expression<'static> {
    header("ether", "type")
}

pub(crate) fn ether_source() -> Expression<'static> {
    header("ether", "saddr")
}

/// Matches a neighbour advertisement whose target is in `network`. nft has a name for that field only since 1.0.9.
pub(crate) fn advertises(network: Ipv6Net) -> Statement<'static> {
    const TARGET_OFFSET_BITS: u32 = 64;
    let len = network.prefix_len().into();
    let start = Payload::PayloadRaw(PayloadRaw { base: PayloadBase::TH, offset: TARGET_OFFSET_BITS, len });
    let value = network.addr().to_bits().checked_shr(128 - len).unwrap_or(0);
    is(Expression::Named(NamedExpression::Payload(start)), text(format!("{value:#x}")))
}

/// Returns the IPv4 address that the sender of an ARP packet claims.
pub(crate) fn arp_sender() -> Expression<'static> {
    header("arp", "saddr ip")
}

/// The destination port of TCP, UDP and SCTP.
pub fn destination_port() -> Expression<'static> {
    header("th", "dport")
}

pub fn meta(key: MetaKey) -> Expression<'static> {
    Expression::Named(NamedExpression::Meta(Meta { key }))
}

fn compare<'a>(left: Expression<'a>, op: Operator, right: Expression<'a>) -> Statement<'a> {
    Statement::Match(Match { left, right, op })
}

pub fn is<'a>(left: Expression<'a>, right: Expression<'a>) -> Statement<'a> {
    compare(left, Operator::EQ, right)
}

pub fn is_not<'a>(left: Expression<'a>, right: Expression<'a>) -> Statement<'a> {
    compare(left, Operator::NEQ, right)
}

/// Matches connections in one of these conntrack states.
pub fn is_connection(states: &[&'static str]) -> Statement<'static> {
    let key = CT { key: "state".into(), family: None, dir: None };
    let states = match states {
        [one] => text(*one),
        several => Expression::List(several.iter().map(|state| text(*state)).collect()),
    };
    compare(Expression::Named(NamedExpression::CT(key)), Operator::IN, states)
}

fn address_type(side: FibFlag) -> Expression<'static> {
    Expression::Named(NamedExpression::Fib(Fib { result: FibResult::Type, flags: HashSet::from([side]) }))
}

/// Matches packets whose source or destination is an address of this node.
pub fn is_local(side: FibFlag) -> Statement<'static> {
    is(address_type(side), text("local"))
}

pub fn is_not_local(side: FibFlag) -> Statement<'static> {
    is_not(address_type(side), text("local"))
}

pub fn jump(chain: &str) -> Statement<'_> {
    Statement::Jump(JumpTarget { target: chain.into() })
}

pub fn goto(chain: &str) -> Statement<'_> {
    Statement::Goto(JumpTarget { target: chain.into() })
}

pub fn goto_verdict(chain: &str) -> Expression<'_> {
    Expression::Verdict(Verdict::Goto(JumpTarget { target: chain.into() }))
}

/// Applies the verdict of a named map for `key`, if there is one.
pub fn look_up<'a>(key: Expression<'a>, map: &str) -> Statement<'a> {
    Statement::VerdictMap(VerdictMap { key, data: named(map) })
}

pub fn connection(key: &'static str) -> Expression<'static> {
    Expression::Named(NamedExpression::CT(CT { key: key.into(), family: None, dir: None }))
}

/// Whether the connection has a status, such as `dnat`.
pub fn has_status(status: &'static str) -> Statement<'static> {
    Statement::Match(Match { left: connection("status"), right: text(status), op: Operator::IN })
}
