//! When the leader suspects that a machine is dead. Suspicion moves traffic, and proves nothing.

use skiff_object::view::{Condition, Node};

/// A Node has this condition only while it is true.
pub const CONDITION: &str = "MachineSilent";
/// The kernel has to miss this many probes in a row.
const MISSES_MIN: u32 = 3;

pub fn is_silent(node: &Node) -> bool {
    node.condition(CONDITION).is_some_and(Condition::is_true)
}

/// What the leader knows of a node with a lease.
#[derive(Clone, Copy, Debug)]
pub struct Signs {
    pub is_silent: bool,
    pub is_heartbeat_late: bool,
    /// A node says so if its disk has failed or its lease has run out. With other reasons, it takes the lease back.
    pub is_unready: bool,
}

impl Signs {
    pub fn call_for_revocation(self) -> bool {
        self.is_silent || self.is_heartbeat_late || self.is_unready
    }
}

/// This is what one server has seen of one machine.
#[derive(Default)]
pub struct Evidence {
    /// Silence says nothing about a machine that has never answered, as behind a firewall.
    has_answered: bool,
    misses: u32,
    /// The node's heartbeats since it has been suspected.
    heartbeats: u32,
}

impl Evidence {
    pub fn note_probe(&mut self, is_answered: bool) {
        self.has_answered |= is_answered;
        self.misses = if is_answered { 0 } else { self.misses.saturating_add(1) };
    }

    pub fn note_heartbeat(&mut self) {
        self.heartbeats = self.heartbeats.saturating_add(1);
    }

    pub fn has_answered(&self) -> bool {
        self.has_answered
    }

    pub fn is_missing(&self) -> bool {
        self.misses > 0
    }

    /// The probes have not left this machine.
    pub fn discount_misses(&mut self) {
        self.misses = 0;
    }

    /// Returns whether the next probe should follow at once.
    pub fn is_in_doubt(&self) -> bool {
        self.has_answered && (1..MISSES_MIN).contains(&self.misses)
    }

    /// Returns whether the machine should be suspected from now on.
    pub fn judge(&mut self, is_suspected: bool) -> bool {
        if !is_suspected {
            self.heartbeats = 0;
            return self.has_answered && self.misses >= MISSES_MIN;
        }

        match (self.misses, self.heartbeats) {
            // A machine that boots answers long before its pods do.
            (_, 0) => true,
            (0, _) => false,
            // This heartbeat may have been under way when the machine died.
            (_, 1) => true,
            // The node lives, and something drops the probes.
            _ => {
                self.has_answered = false;
                false
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `+` is an answered probe, `-` a missed probe, and `h` a heartbeat. In the result, `S` stands for suspicion.
    fn verdicts(history: &str) -> String {
        let mut evidence = Evidence::default();
        let mut is_suspected = false;
        let step = |event| {
            match event {
                'h' => evidence.note_heartbeat(),
                probe => evidence.note_probe(probe == '+'),
            }
            is_suspected = evidence.judge(is_suspected);
            if is_suspected { 'S' } else { '.' }
        };
        history.chars().map(step).collect()
    }

    #[test]
    fn a_machine_is_suspected_from_its_third_miss_until_its_node_is_back() {
        assert_eq!(verdicts("+--+h---++h+"), ".......SSS..");
    }

    #[test]
    fn a_firewall_is_not_taken_for_a_death() {
        assert_eq!(verdicts("-----"), ".....");
        assert_eq!(verdicts("+---h-h----"), "...SSS.....");
    }
}
