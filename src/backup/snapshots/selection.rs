//! Chooses the snapshot of `skiff restore`. Where the choice could lose objects, it asks. Pure.

use std::cmp::Reverse;

use crate::lineage::{Lineage, Saved};
use crate::name::Name;
use skiff_object::Timestamp;

/// This much is known of a snapshot before it is chosen.
#[derive(Clone, Debug)]
pub enum Candidate {
    Unlocked(Saved),
    /// The token does not decrypt it.
    Locked(Saved),
    /// The token does not decrypt it, and nothing points to the token's cluster.
    Foreign {
        name: String,
    },
    Unreadable {
        name: String,
        why: String,
    },
}

/// Why no snapshot is chosen.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Undecided {
    #[error("found no snapshot: check the bucket and folder, or the directory")]
    Empty,
    #[error("{0}")]
    Unreadable(String),
    #[error("the token does not decrypt {0}, nor any other snapshot")]
    WrongToken(String),
    #[error("the token fits several clusters: set --snapshot to one of{0}")]
    SeveralClusters(String),
    #[error(
        "the cluster has diverged: a copy ran beside the original, a server was put back from an older image of its \
         disk, or an older snapshot was restored. Set --snapshot to one of{0}"
    )]
    Diverged(String),
    #[error("{why}. To restore an older snapshot, set --snapshot {older}")]
    NewerIsUnusable { why: String, older: String },
}

impl Candidate {
    pub fn name(&self) -> &str {
        match self {
            Self::Unlocked(Saved { name, .. })
            | Self::Locked(Saved { name, .. })
            | Self::Foreign { name }
            | Self::Unreadable { name, .. } => name,
        }
    }

    pub fn unlocked(&self) -> Option<&Saved> {
        if let Self::Unlocked(saved) = self { Some(saved) } else { None }
    }
}

/// The index of the snapshot with the newest state of the token's cluster.
pub fn choose(all: &[Candidate]) -> Result<usize, Undecided> {
    let mut unlocked: Vec<(usize, &Saved)> =
        all.iter().enumerate().filter_map(|(at, candidate)| Some((at, candidate.unlocked()?))).collect();
    unlocked.sort_by_cached_key(|(_, saved)| Reverse(saved.sequence()));

    // Of equal states, the one that was saved last stands for all.
    let mut tips: Vec<(usize, &Saved)> = Vec::new();
    for &(at, saved) in &unlocked {
        let is_known = tips.iter().any(|(_, tip)| tip.lineage == saved.lineage);
        if !is_known && !unlocked.iter().any(|(_, other)| other.follows(saved)) {
            tips.push((at, saved));
        }
    }

    let Some(&(at, chosen)) = tips.first() else {
        return Err(match all.first() {
            None => Undecided::Empty,
            Some(Candidate::Unreadable { why, .. }) => Undecided::Unreadable(why.clone()),
            Some(first) => Undecided::WrongToken(first.name().to_owned()),
        });
    };
    if tips.len() > 1 {
        let choices = tips.iter().map(|(_, tip)| describe(tip)).collect();
        let is_one_cluster = tips.iter().all(|(_, tip)| tip.lineage.cluster == chosen.lineage.cluster);
        return Err(if is_one_cluster { Undecided::Diverged(choices) } else { Undecided::SeveralClusters(choices) });
    }

    // Going back further than necessary loses objects, so it has to be asked for.
    match all.iter().find_map(|other| doubt(chosen, other)) {
        Some(why) => Err(Undecided::NewerIsUnusable { why, older: chosen.name.clone() }),
        None => Ok(at),
    }
}

/// Says what is wrong with `other`, if it cannot be restored and may be newer than `chosen`.
fn doubt(chosen: &Saved, other: &Candidate) -> Option<String> {
    match other {
        Candidate::Locked(other) => {
            let is_related = other.lineage.cluster == chosen.lineage.cluster;
            let is_superseded = chosen.follows(other) || chosen.lineage == other.lineage;
            (is_related && !is_superseded).then(|| format!("{} needs another token", other.name))
        }
        // Only its name is left to tell its age.
        Candidate::Unreadable { name, why } => {
            let is_older = Name::sequence_of(name).zip(chosen.sequence()).is_some_and(|(other, own)| other < own);
            (!is_older).then(|| why.clone())
        }
        Candidate::Unlocked(_) | Candidate::Foreign { .. } => None,
    }
}

fn describe(saved: &Saved) -> String {
    let Lineage { cluster, incarnation, revision, .. } = &saved.lineage;
    let time = Name::parse(&saved.name).map(|name| format!(", saved at {}", Timestamp::from_secs(name.secs)));
    let time = time.unwrap_or_default();
    format!("\n  {} (cluster {cluster}, incarnation {incarnation}, revision {revision}{time})", saved.name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lineage::Stamp;
    use skiff_object::Revision;

    /// Each line is a snapshot: `SECONDS[.SEQUENCE[.SERVER]] ACCESS CLUSTER INCARNATION REVISION [ANCESTOR=REVISION...]`.
    /// The access is `+` if the token decrypts it, `-` if not, and `!` if it is damaged. Without a sequence number, it
    /// has no stamp.
    fn chosen(lines: &[&str]) -> String {
        let candidate = |line: &&str| {
            let words: Vec<&str> = line.split(' ').collect();
            let revision = |text: &str| Revision(text.parse().unwrap());
            let ancestors = words[5..].iter().map(|word| word.split_once('=').unwrap());
            let lineage = Lineage {
                cluster: words[2].into(),
                incarnation: words[3].into(),
                revision: revision(words[4]),
                ancestors: ancestors.map(|(id, last)| (id.to_owned(), revision(last))).collect(),
            };

            let numbers: Vec<i64> = words[0].split('.').map(|number| number.parse().unwrap()).collect();
            let server = numbers.get(2).map_or(0, |server| server.unsigned_abs());
            let stamp = numbers.get(1).map(|&sequence| Stamp { sequence, server, ..Stamp::default() });
            let name = match &stamp {
                Some(stamp) => format!("s-{}.tag.{}.snapshot", numbers[0], stamp.sequence),
                None => format!("s-{}.snapshot", numbers[0]),
            };
            match words[1] {
                "+" => Candidate::Unlocked(Saved { name, lineage, stamp }),
                "-" => Candidate::Locked(Saved { name, lineage, stamp }),
                _ => Candidate::Unreadable { name, why: "damaged".into() },
            }
        };
        let all: Vec<Candidate> = lines.iter().map(candidate).collect();
        choose(&all).map_or_else(|error| error.to_string(), |at| Name::parse(all[at].name()).unwrap().secs.to_string())
    }

    #[test]
    fn the_highest_revision_is_the_newest_whatever_the_clock_said() {
        assert_eq!(chosen(&["999 + a a 10", "8 - b b 99", "2.1000 + a a 30", "3.1001 + a a 30", "1 ! a a 5"]), "3");
    }

    #[test]
    fn the_servers_of_one_cluster_may_save_in_any_order() {
        assert_eq!(chosen(&["100.100.1 + a a 31", "160.160.2 + a a 30"]), "100");
        assert_eq!(chosen(&["100 + a a 31", "101 + a a 30"]), "100");
    }

    #[test]
    fn a_restored_cluster_follows_what_it_came_from() {
        assert_eq!(chosen(&["90 + a a 30", "1 + a r 1000000031 a=30"]), "1");
        assert_eq!(
            chosen(&["90 + a a 30", "80 + a r 1000000031 a=30", "1.91 + a s 2000000040 a=30 r=1000000035"]),
            "1"
        );
    }

    #[test]
    fn conflicting_evidence_is_asked_about() {
        for lines in [
            ["90 + a r 1000000031 a=30", "50 + a a 31"],
            ["90 + a r 1000000031 a=30", "50 + a s 1000000031 a=30"],
            ["90 + a a 40", "50 + a a 1000000050"],
            // The later one was saved from an older image of the disk.
            ["90 + a a 40", "50 + a a 400"],
            ["90.90 + a a 40", "50.89 + a a 400"],
            ["90 + a a 40", "50 + a r 1000000400 a=400"],
        ] {
            let said = chosen(&lines);
            assert!(said.contains("diverged") && said.contains("s-90.") && said.contains("s-50."), "{said}");
        }
    }

    #[test]
    fn a_damaged_snapshot_is_passed_over_only_if_it_is_known_to_be_older() {
        assert!(chosen(&["3 ! a a 3", "2 + a a 2"]).ends_with("--snapshot s-2.snapshot"));
        assert!(chosen(&["2.2 ! a a 3", "2 + a a 2"]).ends_with("--snapshot s-2.snapshot"));
        assert!(chosen(&["1.901 ! a a 3", "900 + a a 2"]).ends_with("--snapshot s-900.snapshot"));
        assert_eq!(chosen(&["900 ! a a 2", "1.901 + a a 3"]), "1");
    }

    #[test]
    fn nothing_is_guessed() {
        assert!(chosen(&["3 + b b 1", "2 + a a 1"]).contains("several clusters"));
        assert!(chosen(&["1 - a a 3", "2 + a a 2"]).contains("s-1.snapshot needs another token"));
        assert!(chosen(&["1 - a a 1"]).contains("does not decrypt") && chosen(&[]).contains("no snapshot"));
    }
}
