//! The canonical layout of `Endpoints`: each port is in one subset, with all addresses that serve it.

use std::collections::BTreeMap;

use skiff_object::tree::json;
use skiff_object::{Tree, TreePath};

/// Addresses that serve the same ports. All are in the format of `Endpoints`.
#[derive(Default)]
pub struct Subset {
    pub ports: Vec<Tree>,
    pub ready: Vec<Tree>,
    pub not_ready: Vec<Tree>,
}

/// The IP and the UID of the target: pods in the host's network share their IP.
type AddressId = (String, String);
type Readiness = BTreeMap<AddressId, bool>;

impl Subset {
    pub fn len(&self) -> usize {
        self.ready.len() + self.not_ready.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn into_tree(self) -> Tree {
        let lists = [("addresses", self.ready), ("notReadyAddresses", self.not_ready), ("ports", self.ports)];
        let mut tree = json!({});
        for (name, list) in lists.into_iter().filter(|(_, list)| !list.is_empty()) {
            tree.set(name, list);
        }
        tree
    }
}

/// Brings subsets into the canonical layout. An address that is listed as both ready and not ready is not ready.
pub fn repack(subsets: impl IntoIterator<Item = Subset>) -> Vec<Subset> {
    let mut addresses: BTreeMap<AddressId, Tree> = BTreeMap::new();
    let mut by_port: BTreeMap<String, (Tree, Readiness)> = BTreeMap::new();
    for subset in subsets {
        let mut readiness = Vec::new();
        let ready = subset.ready.into_iter().map(|address| (address, true));
        for (address, is_ready) in ready.chain(subset.not_ready.into_iter().map(|address| (address, false))) {
            let id = (address.text("ip").to_owned(), address.text("targetRef.uid").to_owned());
            addresses.entry(id.clone()).or_insert(address);
            readiness.push((id, is_ready));
        }

        // Null stands for the lack of ports, which a headless Service may have.
        for port in if subset.ports.is_empty() { vec![Tree::Null] } else { subset.ports } {
            let (_, served_by) = by_port.entry(port.to_string()).or_insert_with(|| (port, Readiness::new()));
            for (id, is_ready) in &readiness {
                *served_by.entry(id.clone()).or_insert(true) &= *is_ready;
            }
        }
    }

    // Ports with the same addresses share a subset, unless their names collide: that would be invalid.
    let mut groups: Vec<(Vec<Tree>, Readiness)> = Vec::new();
    for (port, served_by) in by_port.into_values() {
        let collides = |other: &Tree| !port.is_null() && !other.is_null() && other.text("name") == port.text("name");
        match groups.iter_mut().find(|(ports, others)| *others == served_by && !ports.iter().any(collides)) {
            Some((ports, _)) => ports.push(port),
            None => groups.push((vec![port], served_by)),
        }
    }

    let subset = |(mut ports, served_by): (Vec<Tree>, Readiness)| {
        ports.retain(|port| !port.is_null());
        ports.sort_by(|a, b| a.text("name").cmp(b.text("name")));
        let with = |wanted: bool| {
            let ids = served_by.iter().filter(|(_, is_ready)| **is_ready == wanted);
            ids.filter_map(|(id, _)| addresses.get(id).cloned()).collect()
        };
        Subset { ports, ready: with(true), not_ready: with(false) }
    };
    groups.into_iter().map(subset).collect()
}

/// Keeps at most `max` addresses, the ready ones first. Returns whether there were more.
pub fn truncate(subsets: &mut Vec<Subset>, max: usize) -> bool {
    if subsets.iter().map(Subset::len).sum::<usize>() <= max {
        return false;
    }
    let room = shorten(subsets.iter_mut().map(|subset| &mut subset.ready).collect(), max);
    shorten(subsets.iter_mut().map(|subset| &mut subset.not_ready).collect(), room);
    subsets.retain(|subset| !subset.is_empty());
    true
}

/// Gives each list its share of `max`, so that no port loses all addresses to another. Returns the unused rest.
fn shorten(lists: Vec<&mut Vec<Tree>>, max: usize) -> usize {
    let total = lists.iter().map(|list| list.len()).sum::<usize>().max(1);
    let mut room = max;
    for list in lists {
        list.truncate((list.len() * max).div_ceil(total).min(room));
        room -= list.len();
    }
    room
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is a subset: digits are its ports, small letters its ready addresses, and capitals the others.
    fn parse(text: &str) -> Vec<Subset> {
        let subset = |word: &str| {
            let address = |letter: char| json!({"ip": letter.to_lowercase().to_string()});
            Subset {
                ports: word
                    .chars()
                    .filter(char::is_ascii_digit)
                    .map(|name| json!({"name": name.to_string()}))
                    .collect(),
                ready: word.chars().filter(char::is_ascii_lowercase).map(address).collect(),
                not_ready: word.chars().filter(char::is_ascii_uppercase).map(address).collect(),
            }
        };
        text.split(' ').map(subset).collect()
    }

    fn show(subsets: &[Subset]) -> String {
        let join = |list: &[Tree], field: &str| list.iter().map(|item| item.text(field)).collect::<String>();
        let word =
            |it: &Subset| join(&it.ports, "name") + &join(&it.ready, "ip") + &join(&it.not_ready, "ip").to_uppercase();
        subsets.iter().map(word).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn each_port_is_in_one_subset() {
        for (given, expected) in [("21b 12A", "12bA"), ("12a 13b", "1ab 2a 3b"), ("1A 1ab", "1bA"), ("b a", "ab")] {
            assert_eq!(show(&repack(parse(given))), expected);
        }
    }

    #[test]
    fn ports_of_one_name_stay_apart() {
        let subset = |port: u16| Subset {
            ports: vec![json!({"port": port})],
            ready: vec![json!({"ip": "a"})],
            ..Subset::default()
        };
        assert_eq!(repack([subset(80), subset(81)]).len(), 2);
    }

    #[test]
    fn ready_addresses_are_dropped_last_and_in_proportion() {
        for (given, expected) in [("1ABC 2de", "1A 2de"), ("1abcdE 2fg 3H", "1ab 2f"), ("1aB 2c", "1aB 2c")] {
            let mut subsets = parse(given);
            assert_eq!(truncate(&mut subsets, 3), given != expected);
            assert_eq!(show(&subsets), expected);
        }
    }
}
