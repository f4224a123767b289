//! Chooses the snapshot of `skiff restore`. Where the choice could lose objects, it asks. Pure.

use anyhow::{Result, bail, ensure};

use super::lineage::Lineage;
use skiff_backup::name::Name;
use skiff_object::Timestamp;

/// A restore raises the revision by this much. Earlier versions left no other trace of one.
const RESTORE_JUMP: u64 = 1_000_000_000;

/// What is known of a snapshot before it is chosen.
#[derive(Clone, Debug)]
pub struct Candidate {
    pub name: String,
    pub content: Content,
}

#[derive(Clone, Debug)]
pub enum Content {
    Unlocked(Lineage),
    /// The token does not decrypt it.
    Locked(Lineage),
    /// The token does not decrypt it, and nothing points to the token's cluster.
    Foreign,
    /// Why it cannot be read.
    Unknown(String),
}

impl Candidate {
    pub fn secs(&self) -> Option<i64> {
        Name::parse(&self.name).map(|name| name.secs)
    }

    fn lineage(&self) -> Option<&Lineage> {
        match &self.content {
            Content::Unlocked(lineage) | Content::Locked(lineage) => Some(lineage),
            Content::Foreign | Content::Unknown(_) => None,
        }
    }

    fn is_unlocked(&self) -> bool {
        matches!(self.content, Content::Unlocked(_))
    }

    fn follows(&self, other: &Self) -> bool {
        let Some((own, others)) = self.lineage().zip(other.lineage()) else { return false };
        // A copy that an earlier version restored has the higher revision, also if the original has lived on.
        let has_jumped =
            own.incarnation == others.incarnation && own.revision.0 / RESTORE_JUMP > others.revision.0 / RESTORE_JUMP;
        own.follows(others) && !(has_jumped && other.secs() > self.secs())
    }

    fn describe(&self) -> String {
        let Some(Lineage { cluster, incarnation, revision, .. }) = self.lineage() else { return self.name.clone() };
        let time = self.secs().map(|secs| format!(", saved at {}", Timestamp::from_secs(secs))).unwrap_or_default();
        format!("\n  {} (cluster {cluster}, incarnation {incarnation}, revision {revision}{time})", self.name)
    }
}

/// The index of the snapshot with the newest state of the token's cluster. Of equal states, the first is taken.
pub fn choose(all: &[Candidate]) -> Result<usize> {
    let mut tips: Vec<usize> = Vec::new();
    let unlocked = || all.iter().filter(|it| it.is_unlocked());
    for (at, candidate) in all.iter().enumerate().filter(|(_, it)| it.is_unlocked()) {
        let is_known = tips.iter().any(|tip| all[*tip].lineage() == candidate.lineage());
        if !is_known && !unlocked().any(|other| other.follows(candidate)) {
            tips.push(at);
        }
    }

    let Some(&at) = tips.first() else {
        let Some(first) = all.first() else {
            bail!("found no snapshot: check the bucket and folder, or the directory")
        };
        match &first.content {
            Content::Unknown(error) => bail!("{error}"),
            _ => bail!("the token does not decrypt {}, nor any other snapshot", first.name),
        }
    };
    let chosen = &all[at];
    let cluster = chosen.lineage().map(|lineage| &lineage.cluster);
    let is_related = |other: &Candidate| other.lineage().map(|lineage| &lineage.cluster) == cluster;

    let choices: String = tips.iter().map(|tip| all[*tip].describe()).collect();
    ensure!(unlocked().all(is_related), "the token fits several clusters: set --snapshot to one of{choices}");
    ensure!(
        tips.len() == 1,
        "the cluster has diverged: a restored copy ran beside the original, or an older snapshot was restored. Set \
         --snapshot to one of{choices}"
    );

    // Going back further than necessary loses objects, so it has to be asked for.
    for other in all {
        let why = match &other.content {
            Content::Locked(lineage)
                if is_related(other) && !chosen.follows(other) && chosen.lineage() != Some(lineage) =>
            {
                format!("{} needs another token", other.name)
            }
            // Only its name is left to tell its age.
            Content::Unknown(error) if other.secs() > chosen.secs() => error.clone(),
            _ => continue,
        };
        bail!("{why}. To restore an older snapshot, set --snapshot {}", chosen.name);
    }
    Ok(at)
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::Revision;

    /// Each line is a snapshot: `SECONDS ACCESS CLUSTER INCARNATION REVISION [ANCESTOR=REVISION...]`. The access is `+` if
    /// the token decrypts it, `-` if not, and `!` if it is damaged.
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
            let content = match words[1] {
                "+" => Content::Unlocked(lineage),
                "-" => Content::Locked(lineage),
                _ => Content::Unknown("damaged".into()),
            };
            Candidate { name: format!("s-{}.snapshot", words[0]), content }
        };
        let all: Vec<Candidate> = lines.iter().map(candidate).collect();
        choose(&all).map_or_else(|error| error.to_string(), |at| all[at].secs().unwrap().to_string())
    }

    #[test]
    fn the_highest_revision_is_the_newest_whatever_the_clock_said() {
        assert_eq!(chosen(&["999 + a a 10", "8 - b b 99", "3 + a a 30", "2 + a a 30", "1 ! a a 5"]), "3");
    }

    #[test]
    fn a_restored_cluster_follows_what_it_came_from() {
        assert_eq!(chosen(&["9 + a a 30", "1 + a r 1000000031 a=30"]), "1");
        assert_eq!(chosen(&["9 + a a 30", "8 + a r 1000000031 a=30", "1 + a s 2000000040 a=30 r=1000000035"]), "1");
    }

    #[test]
    fn incarnations_that_ran_beside_each_other_are_asked_about() {
        for lines in [
            ["9 + a r 1000000031 a=30", "5 + a a 31"],
            ["9 + a r 1000000031 a=30", "5 + a s 1000000031 a=30"],
            ["9 + a a 40", "5 + a a 1000000050"],
        ] {
            let said = chosen(&lines);
            assert!(
                said.contains("diverged") && said.contains("s-9.snapshot") && said.contains("s-5.snapshot"),
                "{said}"
            );
        }
    }

    #[test]
    fn nothing_is_guessed() {
        assert!(chosen(&["3 + b b 1", "2 + a a 1"]).contains("several clusters"));
        assert!(chosen(&["1 - a a 3", "2 + a a 2"]).contains("s-1.snapshot needs another token"));
        assert!(chosen(&["3 ! a a 3", "2 + a a 2"]).ends_with("--snapshot s-2.snapshot"));
        assert!(chosen(&["1 - a a 1"]).contains("does not decrypt") && chosen(&[]).contains("no snapshot"));
    }
}
