//! Histories of a site, and the settings that each leaves.

use super::*;

fn values(text: &str) -> Values {
    let pairs = text.split_whitespace().map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    Values(pairs.map(|(name, value)| (name.into(), value.split_terminator(',').map(Into::into).collect())).collect())
}

#[derive(Default)]
struct Site {
    record: Record,
    /// What each member has last started with.
    servers: BTreeMap<String, Values>,
}

impl Site {
    /// A line is `SERVER VALUES` for a start, `set VALUES`, `restore VALUES` on a new `n1`, or `lose SERVER`.
    fn after(history: &str) -> Self {
        let mut site = Self::default();
        for line in history.split(';').map(str::trim) {
            let (actor, rest) = line.split_once(' ').unwrap_or((line, ""));
            let change = match actor {
                "lose" => {
                    site.servers.remove(rest);
                    continue;
                }
                "set" => Change::Command { user: "admin".into(), values: values(rest) },
                "restore" => {
                    site.servers = [("n1".into(), Values::default())].into();
                    Change::Start(Start { server: "n1".into(), restored: values(rest), ..Start::default() })
                }
                _ => {
                    let before = site.servers.insert(actor.into(), values(rest));
                    Change::Start(Start { server: actor.into(), given: values(rest), before, ..Start::default() })
                }
            };
            let members = Vec::from_iter(site.servers.keys().cloned());
            site.record = site.record.after(&change, &members, Timestamp::from_secs(0));
        }
        site
    }
}

#[track_caller]
fn check(history: &str, expected: &str) {
    assert_eq!(Site::after(history).record.values().0, values(expected).0, "{history}");
}

#[test]
fn a_server_without_settings_changes_nothing() {
    check("n1 x=a; n2; n2; n1 x=a", "x=a");
    check("n1; n2 x=a; n1", "x=a");
}

#[test]
fn the_latest_change_wins() {
    check("n1 x=a; n2 x=a; n2 x=b", "x=b");
    check("n1 x=a; set x=b; n1 x=c", "x=c");
    check("n1 x=a; n1 x=b; n1 x=a", "x=a");
    check("n1 x=a; n1; n1 x=a", "x=a");
    check("n1; set x=a; n1 x=b", "x=b");
}

#[test]
fn an_old_file_undoes_nothing() {
    check("n1 x=a; set x=b; n1 x=a", "x=b");
    check("n1 x=a; set x; n1 x=a", "");
    check("n1 x=a; n2 x=a; n1 x=b; n2 x=a", "x=b");
    check("n1 x=a; set x=b; n2 x=a", "x=b");
    check("n1 x=a; n2 x=a; n1 x=b; n1; n2 x=a", "");
    // The second server was off while the files changed.
    check("n1 x=a; n2 x=a; n1 x=b; set x=c; n2 x=b", "x=c");
    check("n1; n2; n1 x=a; set x; n2 x=a", "");
}

#[test]
fn a_setting_is_reset_when_the_last_server_has_removed_it() {
    check("n1 x=a; n2 x=a; n1", "x=a");
    check("n1 x=a; n2 x=a; n1; n2", "");
    check("n1 x=a; n2 x=a; lose n1; n2", "");
    check("n1 x=a; n2; lose n1; n2", "x=a");
    check("n1 x=a; set x=a; n1", "x=a");
    check("n1 x=a; n2 x=a; n1 x=b; n1 x=a; n1", "x=a");
}

#[test]
fn a_group_is_never_made_of_two_files() {
    check("n1 s3-bucket=a; n2 s3-bucket=b s3-folder=f x=a", "s3-bucket=a x=a");
    check("n1 volume-backups=/nas; n2 s3-bucket=b", "volume-backups=/nas");
    check("n1 s3-bucket=a s3-folder=f; n2 s3-bucket=a s3-folder=f; n1 s3-bucket=b", "s3-bucket=b");
}

#[test]
fn a_restored_site_has_its_settings_and_a_file_wins_over_the_flags_of_the_restore() {
    check("n1 s3-bucket=a y=a; restore s3-bucket=copy; n1", "s3-bucket=copy y=a");
    check("n1 s3-bucket=a s3-key=a; restore s3-bucket=copy s3-key=c; n1 s3-bucket=a s3-key=a", "s3-bucket=a s3-key=a");
    check("n1 s3-bucket=a s3-key=old; restore s3-key=new; n1 s3-bucket=a s3-key=old", "s3-bucket=a s3-key=new");
}

#[test]
fn an_upgraded_server_keeps_its_destination_until_somebody_decides() {
    let given = values("s3-bucket=b s3-folder=f x=a");
    let history = "n1 s3-bucket=a; n2 s3-bucket=b s3-folder=f x=a";
    let record = Site::after(history).record;
    assert_eq!(record.overrides(&given), ["s3-bucket", "s3-folder"]);

    let kept = record.to_keep(&given);
    let still_kept = |more: &str| Site::after(&format!("{history}; {more}")).record.still_kept(&given, &kept).0;
    assert_eq!(still_kept("n1 s3-bucket=a; set x=b"), values("s3-bucket=b s3-folder=f").0);
    assert!(still_kept("set s3-bucket=a").is_empty());
}
