//! `skiff volume choose`: a person decides with which copy a replicated volume goes on, because skiff has no proof.

use anyhow::{Context, Result, bail, ensure};

use super::api::{self, Api};
use super::copies::Copies;
use super::inventory::Inventory;
use super::{confirm, text};
use skiff_admin::output::print;
use skiff_admin::table::table;
use skiff_base::rand::SystemRand;
use skiff_client::identity::Identity;
use skiff_config::volume::{ChooseFlags, Named};
use skiff_object::Reason;
use skiff_object::kind::CONFIG_MAP;
use skiff_volume_api::replicated::{self, Content, CopyId, Fate, Health, REPLICATED_VOLUME, Replica, Stage, Status};

pub async fn run(flags: ChooseFlags) -> Result<()> {
    let api = Api::connect(&flags.api.kubeconfig).await?;
    let claim = flags.api.named(&flags.claim)?;
    let inventory = Inventory::read(&api, &claim.namespace).await?;
    inventory.require_volumes()?;
    let copies = &inventory.copies;
    let volume = inventory.volumes.iter().find(|it| it.named() == claim).and_then(|it| inventory.replicated(it));
    let volume = volume.with_context(|| format!("there is no claim {claim} with a replicated volume"))?;
    let status = &volume.status;

    match copies.health(volume) {
        Health::Undecided => print(what_is_known(status, copies))?,
        Health::Recovering => bail!("the nodes of {claim} can settle this without a choice: see `skiff status`"),
        _ => bail!("{claim} needs no choice: node {} has all its writes", status.owner_node),
    }
    let wanted = flags.node.as_ref().map(|name| name.0.as_str());
    let chosen = choice(&claim, status, wanted, |node| copies.is_up(node))?;
    let others = status.candidates().filter(|other| other.id != chosen.id);
    let kept: String = others.map(|other| format!(" The copy on node {} is kept, unused.", other.node)).collect();
    let consequence =
        format!("{claim} goes on with the copy on node {}, without any write that it lacks.", chosen.node);
    confirm(&text::plain(&(consequence + &kept)), &flags.confirm)?;

    let key = Identity::record_key();
    let identity = api.client.find(&CONFIG_MAP, key.namespace(), key.name()).await?;
    let new_standby = CopyId(SystemRand::shared().next_u64());
    let next = status.with_choice(&replicated::incarnation(identity.as_ref()), chosen.id, new_standby);
    // The revision makes this fail if the other node has come back while the question waited.
    match api.client.update_status(&REPLICATED_VOLUME, volume.with_status(&next)).await {
        Err(status) if status.is(Reason::Conflict) => bail!("the volume has just changed: repeat this command"),
        written => drop(written?),
    }
    print(format!("{claim} now has the copy on node {}, and another node gets a new copy\n", chosen.node))
}

fn what_is_known(status: &Status, copies: &Copies) -> String {
    let since = status.unpaired_time.map(|at| format!(" since {at}, {} ago", text::age(Some(at), api::now())));
    let verdict = match status.stage() {
        Some(Stage::Alone | Stage::Joining) => {
            format!("Only the copy on node {} has got the writes{}.", status.owner_node, since.unwrap_or_default())
        }
        _ => "One of the copies has all writes, and DRBD needs both to tell which. The other may lack the last ones."
            .into(),
    };

    let rows = Vec::from_iter(status.candidates().map(|copy| (copy, copies.is_up(&copy.node))));
    let table = table::<(&Replica, bool)>(
        &rows,
        &[
            ("NODE", |(copy, _)| text::plain(&copy.node)),
            ("MACHINE", |(_, is_up)| if *is_up { "running" } else { "down" }.into()),
            ("DATA", |(copy, _)| format!("{:?}", copy.report.content)),
            ("STATE", |(copy, _)| format!("{:?}", copy.fate)),
            ("PATH", |(copy, _)| text::plain(&copy.path)),
            ("MESSAGE", |(copy, _)| text::plain(&copy.report.message)),
        ],
    );
    format!(
        "{table}{}\nIf the missing machine or disk comes back, the volume goes on without a choice.\n",
        text::plain(&verdict)
    )
}

/// The copy on `node`, or else the only one that could serve. Pure.
fn choice<'a>(
    claim: &Named,
    status: &'a Status,
    node: Option<&str>,
    is_up: impl Fn(&str) -> bool,
) -> Result<&'a Replica> {
    let usable = status.candidates().filter(|copy| is_up(&copy.node) && copy.report.content == Content::Whole);
    let fitting = Vec::from_iter(usable.filter(|copy| node.is_none_or(|node| node == copy.node)));
    let chosen = match (fitting.as_slice(), node) {
        ([only], _) | ([only, ..], Some(_)) => *only,
        ([], Some(node)) => bail!("node {node} is not running with a whole copy of {claim}"),
        ([], None) => bail!("no running node has a whole copy. Bring one back, or run `skiff volume restore {claim}`"),
        _ => bail!("several copies are whole: name one with --node"),
    };

    for other in status.candidates().filter(|other| other.fate == Fate::Current) {
        ensure!(
            other.is_gone || is_up(&other.node),
            "pods on node {0} may still write to its copy. Wait until it is fenced, or run `skiff node remove {0}`",
            other.node
        );
    }
    Ok(chosen)
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_volume_api::replicated::Record;

    /// Node `a` is the owner, and node `b` the standby.
    fn chosen(contents: [Content; 2], is_a_gone: bool, up: &str, node: Option<&str>) -> Result<String, String> {
        let ids = [CopyId(1), CopyId(2)];
        let mut copies = [(0, "a"), (1, "b")].map(|(at, node)| Replica::new(ids[at], node.into(), String::new()));
        copies.iter_mut().zip(contents).for_each(|(copy, content)| copy.report.content = content);
        copies[0].is_gone = is_a_gone;
        let status =
            Status { record: Some(Record::new(String::new(), ids, 3)), copies: copies.into(), ..Status::default() };

        let claim = Named { namespace: "shop".into(), name: "db".into() };
        let choice = choice(&claim, &status, node, |node| up.contains(node));
        choice.map(|copy| copy.node.clone()).map_err(|error| error.to_string())
    }

    #[test]
    fn only_a_whole_copy_on_a_running_node_is_chosen() {
        assert_eq!(chosen([Content::Whole; 2], true, "b", None).unwrap(), "b");
        assert_eq!(chosen([Content::Missing, Content::Whole], false, "ab", None).unwrap(), "b");
        assert_eq!(chosen([Content::Whole; 2], false, "ab", Some("a")).unwrap(), "a");
        assert!(chosen([Content::Whole; 2], false, "ab", None).unwrap_err().contains("--node"));
        assert!(chosen([Content::Whole; 2], true, "b", Some("a")).unwrap_err().contains("not running"));
        assert!(chosen([Content::Whole, Content::Partial], true, "b", None).unwrap_err().contains("volume restore"));
    }

    #[test]
    fn no_copy_is_chosen_while_the_other_may_be_written() {
        assert!(chosen([Content::Whole; 2], false, "b", None).unwrap_err().contains("may still write"));
    }
}
