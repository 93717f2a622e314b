//! The rule that all who answer are one cluster with one state.
//!
//! Cluster ids and histories prove a split at once. Leaders, member lists and revisions also differ during elections, changes
//! and writes, because no survey is atomic. They count only if three surveys rule that out.

use super::{Finding, Runbook, warning};
use crate::inspect::cluster::{Reading, Survey, address};
use crate::inspect::health::Moment;
use crate::inspect::member_lists;
use crate::inspect::name::escaped;

const TWO_CLUSTERS: &str = "If an endpoint is wrong, correct it here and in all clients. Otherwise \
    there are two clusters, and both may accept writes and grant the same locks. Choose the side \
    to keep. Save a snapshot of the other side, and stop its members. Then move their data away, \
    remove them from the kept cluster if it lists them, and add them again.";
const TWO_STATES: &str = "Keep clients away from the members that differ from the majority of the \
    voters. Save a snapshot of each of those members, and then replace them.";

/// The readings at one endpoint in the last three surveys.
type Series<'a> = [&'a Reading; 3];

/// Reports the strongest evidence, with two members that show it.
pub(in crate::inspect) fn split(moment: Moment<'_>) -> Option<Finding> {
    let find = |text: &str, remedy, shows: &dyn Fn(&Reading, &Reading) -> bool| {
        let pair = pairs(moment.now).find(|[one, other]| shows(one, other))?;
        let text = format!("{text}: {}", pair.map(describe).join("; "));
        let found = warning("split", text, remedy).critical_if(true, Runbook::SPLIT_BRAIN);
        Some(Finding { members: pair.map(Reading::name).into(), ..found })
    };
    let find_lasting = |text, remedy, shows: &dyn Fn(Series<'_>, Series<'_>) -> bool| {
        find(text, remedy, &|one, other| {
            let both = series(moment, one).zip(series(moment, other));
            both.is_some_and(|(one, other)| shows(one, other))
        })
    };
    find("They have different cluster IDs", TWO_CLUSTERS, &clusters_differ)
        .or_else(|| find("They have different timelines", TWO_CLUSTERS, &histories_differ))
        .or_else(|| {
            find_lasting("Both are leaders", TWO_CLUSTERS, &|one, other| {
                both_lead(moment.now, one, other)
            })
        })
        .or_else(|| find_lasting("They have different member lists", TWO_STATES, &lists_differ))
        .or_else(|| {
            let text = "They have different revisions at one applied index";
            find_lasting(text, TWO_STATES, &revisions_differ)
        })
        .or_else(|| changed_sides(moment.now))
}

/// Reports another side where no pair of members shows it, as when the first side is gone.
fn changed_sides(survey: &Survey) -> Option<Finding> {
    let text = "Belongs to another cluster or timeline than the one that this command saw first";
    let remedy = "If the cluster was restored or forced on purpose, start this command again. \
        Otherwise there are two clusters: choose the side to keep.";
    let found = warning("split", text, remedy).critical_if(true, Runbook::SPLIT_BRAIN);
    let members: Vec<String> = survey.apart.iter().map(Reading::name).collect();
    (!members.is_empty()).then_some(Finding { members, ..found })
}

/// Returns whether members differ in a way that only a third survey can decide.
pub(super) fn is_undecided(moment: Moment<'_>) -> bool {
    moment.before.len() < 2
        && pairs(moment.now).any(|[one, other]| {
            (leads(one) && leads(other) && one.id() != other.id())
                || member_lists::differ(&one.members, &other.members)
                || (applied(one) == applied(other) && one.revision() != other.revision())
        })
}

fn clusters_differ(one: &Reading, other: &Reading) -> bool {
    cluster(one) != cluster(other)
}

fn histories_differ(one: &Reading, other: &Reading) -> bool {
    one.side().contradicts(other.side())
}

/// A deposed leader that is cut off or hangs still calls itself the leader, but it has an older term and no majority.
fn both_lead(now: &Survey, one: Series<'_>, other: Series<'_>) -> bool {
    let term = |reading: &Reading| reading.status.raft_term;
    let stays =
        |series: Series<'_>| series.iter().all(|it| leads(it) && term(it) == term(series[0]));
    let older = if term(one[2]) < term(other[2]) { one[2] } else { other[2] };
    let voters = older.members.iter().filter(|member| !member.is_learner);
    let followers = voters.clone().filter(|voter| {
        let mut answers = now.answers.iter().filter(|it| it.id() == voter.id);
        answers.any(|it| it.status.leader == older.id() && term(it) == term(older))
    });
    let is_second = if term(one[2]) == term(other[2]) {
        one[2].id() != other[2].id()
    } else {
        followers.count() > voters.count() / 2
    };
    stays(one) && stays(other) && is_second
}

fn lists_differ(one: Series<'_>, other: Series<'_>) -> bool {
    let [one, other] = [one, other].map(|series| series.map(|it| (applied(it), &it.members[..])));
    member_lists::have_diverged(one, other)
}

/// Revision and index belong together only while the member has nothing to apply.
fn revisions_differ(one: Series<'_>, other: Series<'_>) -> bool {
    let index = applied(one[0]);
    let rests =
        |it: &Reading| applied(it) == index && it.status.raft_index == index && !it.is_stalled();
    one.into_iter().chain(other).all(rests) && one[1].revision() != other[1].revision()
}

fn pairs(survey: &Survey) -> impl Iterator<Item = [&Reading; 2]> {
    // A status that was made from metrics has no cluster id, term or revision.
    let all = survey.answers.iter().filter(|it| cluster(it) != 0);
    all.clone()
        .enumerate()
        .flat_map(move |(place, one)| all.clone().skip(place + 1).map(move |other| [one, other]))
}

fn series<'a>(moment: Moment<'a>, now: &'a Reading) -> Option<Series<'a>> {
    let is_same = |it: &&Reading| {
        address(&it.endpoint) == address(&now.endpoint)
            && it.id() == now.id()
            && cluster(it) == cluster(now)
    };
    let [first, second] = moment.before.last_chunk()?;
    Some([first.answers.iter().find(is_same)?, second.answers.iter().find(is_same)?, now])
}

fn describe(reading: &Reading) -> String {
    let (endpoint, members) = (escaped(reading.endpoint.as_bytes()), reading.members.len());
    let listed = if members == 0 { String::new() } else { format!(" of {members}") };
    format!(
        "{endpoint} is at revision {} in a cluster{listed} with the ID {:x}",
        reading.revision(),
        cluster(reading)
    )
}

fn cluster(reading: &Reading) -> u64 {
    reading.status.header.unwrap_or_default().cluster_id
}

fn applied(reading: &Reading) -> u64 {
    reading.status.raft_applied_index
}

fn leads(reading: &Reading) -> bool {
    reading.status.leader == reading.id()
}
