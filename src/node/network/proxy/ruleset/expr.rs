//! Expressions and statements of service rules.

use std::net::IpAddr;

use nftables::expr::{BinaryOperation, Expression, Map, MetaKey, NamedExpression, NgMode, Numgen, SetItem};
use nftables::stmt::{Mangle, NAT, NATFlag, Set, SetOp, Statement, VerdictMap};

use super::PortMap;
use crate::nft::Family;
use crate::nft::expr::{address, concat, destination, destination_port, goto_verdict, is_not, meta, number};

/// Marks packets for masquerading, so that replies return through this node.
const MASQUERADE_MARK: u32 = 0x4000;

/// Looks up the packet's port in a verdict map. A miss continues with the next rule.
pub fn look_up(family: Family, map: PortMap) -> Statement<'static> {
    let mut key = vec![meta(MetaKey::L4proto), destination_port()];
    if map.has_addresses() {
        key.insert(0, destination(family));
    }
    crate::nft::expr::look_up(concat(key), map.name())
}

fn random(choices: usize) -> Expression<'static> {
    let numgen = Numgen { mode: NgMode::Random, ng_mod: choices as u32, offset: None };
    Expression::Named(NamedExpression::Numgen(numgen))
}

fn numbered<'a>(choices: impl Iterator<Item = Expression<'a>>) -> Expression<'a> {
    let items = choices.enumerate().map(|(index, choice)| SetItem::Mapping(Expression::Number(index as u32), choice));
    Expression::Named(NamedExpression::Set(items.collect()))
}

/// Goes to one of `chains` at random.
pub fn goto_one_of(chains: &[String]) -> Statement<'_> {
    let data = numbered(chains.iter().map(|chain| goto_verdict(chain)));
    Statement::VerdictMap(VerdictMap { key: random(chains.len()), data })
}

/// Changes the destination to one of `endpoints` at random.
pub fn translate_to_one_of(endpoints: &[(IpAddr, u16)]) -> Statement<'static> {
    let nat = |addr, port| Statement::DNAT(Some(NAT { addr: Some(addr), family: None, port, flags: None }));
    if let [(ip, port)] = endpoints {
        return nat(address(*ip), Some(number(*port)));
    }
    let data = numbered(endpoints.iter().map(|(ip, port)| concat(vec![address(*ip), number(*port)])));
    nat(Expression::Named(NamedExpression::Map(Box::new(Map { key: random(endpoints.len()), data }))), None)
}

/// Adds `key` to a set, or refreshes its timeout.
pub fn update<'a>(set: &str, key: Expression<'a>) -> Statement<'a> {
    Statement::Set(Set { op: SetOp::Update, elem: key, set: format!("@{set}").into() })
}

fn set_mark(value: BinaryOperation<'static>) -> Statement<'static> {
    Statement::Mangle(Mangle { key: meta(MetaKey::Mark), value: Expression::BinaryOperation(Box::new(value)) })
}

pub fn mark_for_masquerade() -> Statement<'static> {
    set_mark(BinaryOperation::OR(vec![meta(MetaKey::Mark), Expression::Number(MASQUERADE_MARK)]))
}

pub fn is_marked() -> Statement<'static> {
    let marked = BinaryOperation::AND(meta(MetaKey::Mark), Expression::Number(MASQUERADE_MARK));
    is_not(Expression::BinaryOperation(Box::new(marked)), Expression::Number(0))
}

/// Masquerades marked packets and clears the mark.
pub fn masquerade_marked() -> Vec<Statement<'static>> {
    vec![
        is_marked(),
        set_mark(BinaryOperation::AND(meta(MetaKey::Mark), Expression::Number(!MASQUERADE_MARK))),
        masquerade(),
    ]
}

/// With random ports: two connections that are set up at once may otherwise get the same, and one loses its packet.
pub fn masquerade() -> Statement<'static> {
    let flags = Some([NATFlag::FullyRandom].into());
    Statement::Masquerade(Some(NAT { addr: None, family: None, port: None, flags }))
}
