//! Leader elections: one holder at a time, and one record for each revision.

use std::collections::BTreeMap;

use super::history::Fault;

/// An acknowledged acquisition or renewal. Times are nanoseconds of a clock that all candidates share.
#[derive(Clone, Debug)]
pub struct Claim {
    pub holder: String,
    /// When the response arrived.
    pub from: i128,
    /// One lease duration after the request was sent, or when the holder began to release the lease.
    pub until: i128,
}

/// A record that a candidate has read or written.
#[derive(Clone, Debug)]
pub struct Version {
    pub revision: u64,
    pub record: String,
}

/// Checks that no two holders of one lease were entitled to act at the same time.
pub fn exclusive(claims: &[Claim]) -> Result<(), Fault> {
    for (index, one) in claims.iter().enumerate() {
        let overlaps = |other: &&Claim| one.from.max(other.from) < one.until.min(other.until);
        if let Some(other) = claims[..index].iter().filter(overlaps).find(|other| other.holder != one.holder) {
            return Err(Fault(format!("two holders at once: {other:?} and {one:?}")));
        }
    }
    Ok(())
}

/// Checks that no revision names two records.
pub fn unique(versions: &[Version]) -> Result<(), Fault> {
    let mut records = BTreeMap::new();
    for Version { revision, record } in versions {
        if let Some(other) = records.insert(revision, record).filter(|other| *other != record) {
            return Err(Fault(format!("revision {revision} is used twice: {other} and {record}")));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(holder: &str, from: i128, until: i128) -> Claim {
        Claim { holder: holder.into(), from, until }
    }

    fn version(revision: u64, record: &str) -> Version {
        Version { revision, record: record.into() }
    }

    #[test]
    fn overlapping_claims_of_two_holders_are_rejected() {
        assert!(exclusive(&[claim("a", 0, 15), claim("a", 2, 17), claim("b", 17, 32)]).is_ok());
        assert!(exclusive(&[claim("a", 0, 15), claim("a", 2, 17), claim("b", 16, 31)]).is_err());
    }

    #[test]
    fn two_records_at_one_revision_are_rejected() {
        assert!(unique(&[version(1, "a"), version(2, "b"), version(1, "a")]).is_ok());
        assert!(unique(&[version(1, "a"), version(2, "b"), version(1, "b")]).is_err());
    }
}
