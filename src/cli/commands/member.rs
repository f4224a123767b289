//! `skiff member`: lists and changes the servers of the cluster.

use anyhow::{Context, Result};
use bytes::Bytes;
use http::Method;

use skiff_admin as admin;
use skiff_admin::table::table;
use skiff_base::version::Skew;
use skiff_cluster::cluster::{AWAY_MS, MEMBERS, MemberSelector, MemberView, PROMOTE, REMOVE};
use skiff_config::flags::{AdminFlags, MemberCommand, MemberFlags};

pub async fn run(command: MemberCommand) -> Result<()> {
    match command {
        MemberCommand::List(flags) => show(&flags, &[NAME, ID, ADDRESS, ROLE, VERSION]).await,
        MemberCommand::Status(flags) => show(&flags, &[NAME, ROLE, STATE, BEHIND, HEARD, VERSION, ADDRESS]).await,
        MemberCommand::Remove(flags) => change(flags, REMOVE, "removed").await,
        MemberCommand::Promote(flags) => change(flags, PROMOTE, "promoted").await,
    }
}

/// Header and value of a column.
type Column = (&'static str, fn(&MemberView) -> String);

const NAME: Column = ("NAME", |it| or_dash(&it.member.name));
const ID: Column = ("ID", |it| it.member.id.clone());
const ADDRESS: Column = ("ADDRESS", |it| or_dash(&it.member.address));
const VERSION: Column = ("VERSION", |it| or_dash(&it.member.version));
const ROLE: Column = ("ROLE", |it| {
    let role = match (it.member.is_witness, it.is_leader, it.is_voter) {
        (true, _, true) => "witness",
        (_, true, _) => "leader",
        (false, false, true) => "voter",
        (_, false, false) => "learner",
    };
    role.to_owned()
});
const STATE: Column = ("STATE", |it| {
    let state = match (it.is_restoring, it.heard_ago_ms) {
        _ if it.is_refused => "refused",
        (true, _) => "restoring",
        (false, Some(ms)) if ms < AWAY_MS => "up",
        (false, _) => "down",
    };
    state.to_owned()
});
const BEHIND: Column = ("BEHIND", |it| match (it.is_restoring, it.behind) {
    (true, _) => "restoring".into(),
    (false, Some(entries)) => entries.to_string(),
    (false, None) => "-".into(),
});
const HEARD: Column = ("HEARD", |it| match it.heard_ago_ms {
    Some(ms) => format!("{:.1}s ago", ms as f64 / 1000.0),
    None => "never".into(),
});

fn or_dash(text: &str) -> String {
    if text.is_empty() { "-".into() } else { text.to_owned() }
}

async fn show(flags: &AdminFlags, columns: &[Column]) -> Result<()> {
    let answer = admin::send(&flags.kubeconfig, Method::GET, MEMBERS, Bytes::new()).await?;
    let members: Vec<MemberView> = serde_json::from_slice(&answer).context("unexpected response from the server")?;
    if flags.output == "json" {
        println!("{}", serde_json::to_string_pretty(&members)?);
        return Ok(());
    }
    print!("{}", table(&members, columns));
    warnings(&members).iter().for_each(|warning| eprintln!("warning: {warning}"));
    Ok(())
}

/// Problems that an administrator should fix.
fn warnings(members: &[MemberView]) -> Vec<String> {
    let mut warnings = Vec::new();
    let voters: Vec<&MemberView> = members.iter().filter(|it| it.is_voter).collect();
    let there = voters.iter().filter(|it| it.heard_ago_ms.is_some_and(|ms| ms < AWAY_MS)).count();
    let majority = voters.len() / 2 + 1;
    if voters.len() > 1 && voters.len().is_multiple_of(2) {
        let fewer = voters.len() - 1;
        warnings.push(format!(
            "{} voting servers tolerate no more failures than {fewer}: add a server or a witness",
            voters.len()
        ));
    }
    if voters.len() > 1 && there == majority {
        warnings.push(format!("{there} of {} voting servers are up: the next failure stops all writes", voters.len()));
    }
    if members.iter().all(|it| !it.is_leader) {
        warnings.push("no leader: start more than half of the voting servers".to_owned());
    }
    for member in members.iter().filter(|it| it.is_refused).map(|it| &it.member) {
        warnings.extend(Skew::with_version(&member.version).map(|skew| format!("{} is refused: {skew}", member.name)));
    }
    warnings
}

async fn change(flags: MemberFlags, path: &str, done: &str) -> Result<()> {
    let body = serde_json::to_vec(&MemberSelector { member: flags.member.clone() })?;
    admin::send(&flags.admin.kubeconfig, Method::POST, path, body.into()).await?;
    println!("member {} {done}", flags.member);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_cluster::cluster::Member;

    #[test]
    fn clusters_without_fault_tolerance_get_a_warning() {
        let voter = |is_leader: bool, heard: Option<u64>| MemberView {
            is_voter: true,
            is_leader,
            heard_ago_ms: heard,
            ..MemberView::default()
        };
        let two = warnings(&[voter(true, Some(0)), voter(false, Some(90))]);
        assert!(two[0].contains("tolerate no more failures than 1") && two[1].contains("2 of 2"), "{two:?}");
        let three = [voter(true, Some(0)), voter(false, Some(90)), voter(false, Some(200))];
        assert!(warnings(&three).is_empty());
        let one_away = [voter(true, Some(0)), voter(false, Some(90)), voter(false, Some(9_000))];
        assert_eq!(warnings(&one_away), ["2 of 3 voting servers are up: the next failure stops all writes"]);
    }

    #[test]
    fn members_are_printed_as_a_table() {
        let member = |name: &str| Member { id: "1f".into(), name: name.into(), ..Member::default() };
        let leader = MemberView { member: member("first"), is_voter: true, is_leader: true, ..MemberView::default() };
        let other =
            MemberView { member: member("b"), behind: Some(3), heard_ago_ms: Some(120), ..MemberView::default() };
        let shown = table(&[leader, other], &[NAME, ROLE, BEHIND, HEARD]);
        assert_eq!(
            shown,
            "NAME    ROLE      BEHIND   HEARD\nfirst   leader    -        never\nb       learner   3        0.1s ago\n"
        );
    }
}
