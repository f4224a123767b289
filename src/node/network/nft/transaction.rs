//! An atomic change of one table, in the JSON format of `nft -j -f -`.

use std::collections::HashSet;

use nftables::expr::Expression;
use nftables::schema::{
    Chain, Element, FlushObject, NfCmd, NfListObject, Rule, Set, SetFlag, SetType, SetTypeValue, Table,
};
use nftables::stmt::Statement;
use nftables::types::{NfChainPolicy, NfChainType, NfFamily, NfHook};
use serde::{Deserialize, Serialize};

pub struct Transaction<'a> {
    family: NfFamily,
    table: &'a str,
    commands: Vec<Command<'a>>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Command<'a> {
    Typed(NfCmd<'a>),
    AddVerdictMap { add: VerdictMap<'a> },
}

/// A map with verdicts as values, which the crate's type does not support.
#[derive(Serialize)]
enum VerdictMap<'a> {
    #[serde(rename = "map")]
    Map { family: NfFamily, table: &'a str, name: &'a str, r#type: SetTypeValue<'a>, map: &'a str },
}

/// nft expects a single type without a list.
fn key(types: &[SetType]) -> SetTypeValue<'_> {
    match types {
        [one] => SetTypeValue::Single(*one),
        several => SetTypeValue::Concatenated(several.into()),
    }
}

#[derive(Serialize)]
struct Script<'s, 'a> {
    nftables: &'s [Command<'a>],
}

#[derive(Deserialize)]
struct Listing {
    nftables: Vec<ListedObject>,
}

#[derive(Deserialize)]
struct ListedObject {
    set: Option<ListedSet>,
}

#[derive(Deserialize)]
struct ListedSet {
    name: String,
    #[serde(default)]
    elem: Vec<serde_json::Value>,
}

impl<'a> Transaction<'a> {
    pub fn new(family: NfFamily, table: &'a str) -> Self {
        Self { family, table, commands: Vec::new() }
    }

    pub fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(&Script { nftables: &self.commands }).expect("rules are plain data")
    }

    fn push(&mut self, command: NfCmd<'a>) {
        self.commands.push(Command::Typed(command));
    }

    fn add(&mut self, object: NfListObject<'a>) {
        self.push(NfCmd::Add(object));
    }

    /// Removes the table if it exists.
    pub(crate) fn remove_table(&mut self) {
        let (family, name) = (self.family, self.table);
        let table = || NfListObject::Table(Table { family, name: name.into(), handle: None });
        // Deleting a missing table would fail.
        self.commands.extend([NfCmd::Add(table()), NfCmd::Delete(table())].map(Command::Typed));
    }

    /// Removes the table and creates an empty one.
    pub(crate) fn replace_table(&mut self) {
        self.remove_table();
        self.add(NfListObject::Table(Table { family: self.family, name: self.table.into(), handle: None }));
    }

    fn chain(&self, name: &'a str) -> Chain<'a> {
        Chain { family: self.family, table: self.table.into(), name: name.into(), ..Chain::default() }
    }

    pub(crate) fn add_chain(&mut self, name: &'a str) {
        self.add(NfListObject::Chain(self.chain(name)));
    }

    /// A chain at a netfilter hook.
    pub(crate) fn add_base_chain(&mut self, name: &'a str, kind: NfChainType, hook: NfHook, priority: i32) {
        self.add(NfListObject::Chain(Chain {
            _type: Some(kind),
            hook: Some(hook),
            prio: Some(priority),
            policy: Some(NfChainPolicy::Accept),
            ..self.chain(name)
        }));
    }

    pub(crate) fn flush_chain(&mut self, name: &'a str) {
        self.push(NfCmd::Flush(FlushObject::Chain(self.chain(name))));
    }

    pub(crate) fn delete_chain(&mut self, name: &'a str) {
        self.push(NfCmd::Delete(NfListObject::Chain(self.chain(name))));
    }

    pub(crate) fn add_rule(&mut self, chain: &'a str, statements: Vec<Statement<'a>>) {
        let (table, expr) = (self.table.into(), statements.into());
        self.add(NfListObject::Rule(Rule { family: self.family, table, chain: chain.into(), expr, ..Rule::default() }));
    }

    fn set(&self, name: &'a str, types: &'a [SetType]) -> Set<'a> {
        let set_type = key(types);
        Set { family: self.family, table: self.table.into(), name: name.into(), set_type, ..Set::default() }
    }

    pub(crate) fn add_set(&mut self, name: &'a str, types: &'a [SetType]) {
        self.add(NfListObject::Set(Box::new(self.set(name, types))));
    }

    /// A set of networks, which must not overlap.
    pub(crate) fn add_networks(&mut self, name: &'a str, types: &'a [SetType], networks: Vec<Expression<'a>>) {
        let flags = Some(HashSet::from([SetFlag::Interval]));
        let elem = (!networks.is_empty()).then(|| networks.into());
        self.add(NfListObject::Set(Box::new(Set { flags, elem, ..self.set(name, types) })));
    }

    /// A set that rules add addresses to. They expire after `timeout_secs`.
    pub(crate) fn add_memory(&mut self, name: &'a str, types: &'a [SetType], timeout_secs: u32, size: u32) {
        let set = self.set(name, types);
        // nft adds the flag `dynamic` itself where a rule updates the set; before 1.1 it does not read it from JSON.
        let flags = Some(HashSet::from([SetFlag::Timeout]));
        self.add(NfListObject::Set(Box::new(Set { flags, timeout: Some(timeout_secs), size: Some(size), ..set })));
    }

    /// The name identifies the set; the syntax requires any type.
    pub(crate) fn delete_set(&mut self, name: &'a str) {
        self.push(NfCmd::Delete(NfListObject::Set(Box::new(self.set(name, &[SetType::Ipv4Addr])))));
    }

    pub(crate) fn add_verdict_map(&mut self, name: &'a str, types: &'a [SetType]) {
        let (family, table) = (self.family, self.table);
        let map = VerdictMap::Map { family, table, name, r#type: key(types), map: "verdict" };
        self.commands.push(Command::AddVerdictMap { add: map });
    }

    fn elements(&self, set: &'a str, elements: Vec<Expression<'a>>) -> NfListObject<'a> {
        let (table, name) = (self.table.into(), set.into());
        NfListObject::Element(Element { family: self.family, table, name, elem: elements.into() })
    }

    /// Adds elements to a set, or pairs of key and value to a map.
    pub(crate) fn add_elements(&mut self, set: &'a str, elements: Vec<Expression<'a>>) {
        if !elements.is_empty() {
            self.add(self.elements(set, elements));
        }
    }

    /// Adds the addresses that `sets` have in the output of `nft -j list`. Their timeouts begin anew.
    pub(crate) fn restore_elements(&mut self, sets: &[&'a str], listing: &[u8]) {
        // Without a listing there is no table, and nothing to restore.
        let Ok(Listing { nftables: objects }) = serde_json::from_slice(listing) else { return };
        let sets: HashSet<&'a str> = sets.iter().copied().collect();

        for ListedSet { name, elem } in objects.into_iter().filter_map(|object| object.set) {
            let Some(set) = sets.get(name.as_str()) else { continue };
            let ips = elem.iter().filter_map(|element| element["elem"]["val"].as_str()?.parse().ok());
            self.add_elements(set, ips.map(super::expr::address).collect());
        }
    }

    pub(crate) fn delete_elements(&mut self, set: &'a str, keys: Vec<Expression<'a>>) {
        if !keys.is_empty() {
            self.push(NfCmd::Delete(self.elements(set, keys)));
        }
    }
}
