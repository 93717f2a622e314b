//! Rules about which members are up, which reach each other, and which one leads.

use rpc::api::errors;

use super::{Case, Finding, HOUR_MS, Runbook, warning};
use crate::inspect::cluster::{Reading, Survey, address, is_other_side};
use crate::inspect::health::Moment;
use crate::inspect::metrics;
use crate::inspect::name::escaped;
use crate::wording::time;

/// A rolling restart of three members causes up to three.
const LEADER_CHANGES_MAX: f64 = 3.0;
const DOWN_REMEDY: &str = "Check that the member's process runs and is not paused, and that this \
    machine can reach it. Look for \"too many client connections\" in its log. If its disk is \
    lost, start the member with --auto-repair=full, or replace it.";
const REPAIRING_REMEDY: &str = "If the member is copying data, wait. If it waits for other \
    members, start them. Otherwise correct the cause named above.";
const CATCHING_UP_REMEDY: &str =
    "Wait while the member copies the data. If there is no leader, start the other voters.";
const CUT_OFF: &str = "Has no leader, although the others have one";
const CUT_OFF_REMEDY: &str = "Check the network and the certificates between this member's peer \
    URL and those of the other members. The member's log names the cause.";
const NO_LEADER_REMEDY: &str = "Start a majority of the voters, and check that they reach each \
    other's peer URLs. If a majority is lost permanently, the last resort is --force-new-cluster \
    on one voter. That can lose writes, so read the runbook first.";
const STANDBY_REMEDY: &str = "Start a majority of the voters, and check that the replicas reach \
    the voters' peer URLs. If the voters are lost permanently, run `quorate ctl standby promote` \
    with all replicas as endpoints.";

pub(super) fn members_down(moment: Moment<'_>) -> impl Iterator<Item = Finding> {
    let (voters, up) = moment.voters();
    let members = moment.now.members.iter().filter(|member| !member.is_on_other_side());
    members.filter_map(move |member| {
        let why = &member.reading.as_ref().err()?.0;
        let (found, runbook) = if let Some((_, doing)) = why.split_once(errors::REPAIRING_PREFIX) {
            let text = format!("Repairs itself: {doing}");
            (warning("repairing", text, REPAIRING_REMEDY), Runbook::LOST_DISK)
        } else if why.contains(&*errors::CATCHING_UP.message) {
            let text = "Runs, and waits for the leader's data";
            (warning("repairing", text, CATCHING_UP_REMEDY), Runbook::LOST_DISK)
        } else if member.is_leaderless() && moment.now.has_leader() {
            (warning("cut-off", CUT_OFF, CUT_OFF_REMEDY), Runbook::NO_LEADER)
        } else if member.is_leaderless() {
            let text = "Runs, but has no leader, so a login with a password fails";
            let (remedy, runbook) = no_leader_remedy(moment);
            (warning("no-leader", text, remedy), runbook)
        } else {
            let text = format!("Is down or out of reach ({why})");
            (warning("member-down", text, DOWN_REMEDY), Runbook::MEMBER_DOWN)
        };
        let found = found.critical_if(!member.listed.is_learner && up <= voters / 2 + 1, runbook);
        Some(Finding { members: vec![member.name()], ..found })
    })
}

pub(super) fn strange_endpoints(survey: &Survey) -> impl Iterator<Item = Finding> {
    // The listed members are only those with the newest list, and may be the wrong side.
    let remedy = "If the endpoint is wrong, correct --endpoints. If the members are split, replace \
        none of them yet: this endpoint may belong to the side to keep.";
    survey.given.iter().filter_map(move |(endpoint, answer)| {
        let mut listed = survey.members.iter().flat_map(|member| &member.listed.client_urls);
        let why = match answer {
            Ok(id) if survey.reading(*id).is_none() => "it belongs to another cluster",
            Err(why) if is_other_side(why) => return None,
            Err(why) if !listed.any(|url| address(url) == address(endpoint)) => &why.0,
            _ => return None,
        };
        Some(warning(
            "endpoint",
            format!("No member answers at {} ({why})", escaped(endpoint.as_bytes())),
            remedy,
        ))
    })
}

pub(super) fn cut_links(moment: Moment<'_>) -> impl Iterator<Item = Finding> {
    let remedy = "Check firewalls, routes and certificates between their peer URLs, in both directions. Their logs name the cause.";
    let members = &moment.now.members;
    let pairs = members
        .iter()
        .enumerate()
        .flat_map(|(place, one)| members[place + 1..].iter().map(move |other| [one, other]));
    pairs.filter_map(move |pair| {
        let ids = pair.map(|member| member.listed.id);
        // A member that has just started needs a moment to connect.
        (is_cut(moment.now, ids) && is_cut(moment.before.last()?, ids)).then(|| Finding {
            members: pair.map(|member| member.name()).into(),
            ..warning("cut-link", "Both run, but the link between them is cut", remedy)
                .runbook(Runbook::NO_LEADER)
        })
    })
}

fn is_cut(survey: &Survey, ids: [u64; 2]) -> bool {
    let [Some(one), Some(other)] = ids.map(|id| survey.reading(id)) else { return false };
    [(one, other), (other, one)]
        .into_iter()
        .any(|(from, to)| !from.metrics.is_empty() && !from.reaches(to.id()))
}

pub(super) fn no_leader(case: &Case<'_>) -> Option<Finding> {
    // A new cluster would lack what the stalled members have acknowledged.
    let (remedy, runbook) = if case.moment.now.up().any(|(_, reading)| reading.is_stalled()) {
        let remedy = "A member with a stalled disk cannot vote. Repair the stalled disks first.";
        (remedy, Runbook::NO_LEADER)
    } else {
        no_leader_remedy(case.moment)
    };
    let text = "There is no leader, so writes and linearizable reads fail";
    (!case.moment.now.has_leader())
        .then(|| warning("no-leader", text, remedy).critical_if(true, runbook))
}

/// Unlike a forced cluster, a promoted one has a new id and a higher revision, and leaves the voters' data alone.
fn no_leader_remedy(moment: Moment<'_>) -> (&'static str, Runbook) {
    if !moment.now.apart.is_empty() {
        return (
            "That is so only on this side of the split. Resolve the split first.",
            Runbook::SPLIT_BRAIN,
        );
    }
    let mut running =
        moment.now.members.iter().filter(|it| it.reading.is_ok() || it.is_leaderless());
    // A learner whose role cannot be read may be a replica.
    let has_replica = running.clone().any(|it| {
        moment.duty(it) == Some("replica")
            || it.reading.as_ref().ok().is_none_or(|it| it.metrics.is_empty())
    });
    if has_replica && running.all(|it| it.listed.is_learner) {
        (STANDBY_REMEDY, Runbook::LOST_REGION)
    } else {
        (NO_LEADER_REMEDY, Runbook::NO_LEADER)
    }
}

pub(super) fn cut_off(Case { moment, reading, .. }: &Case<'_>) -> Option<Finding> {
    let text = if reading.shedding() == Some("cut_off") {
        "Does not reach the leader, and closes client connections"
    } else if reading.status.leader == 0 && moment.now.has_leader() && !reading.is_stalled() {
        CUT_OFF
    } else if reading.status.errors.iter().any(|error| *error == errors::CUT_OFF.message) {
        "Does not reach the leader"
    } else {
        return None;
    };
    Some(
        warning("cut-off", text, CUT_OFF_REMEDY)
            .critical_if(!reading.status.is_learner, Runbook::NO_LEADER),
    )
}

pub(super) fn even_voters(case: &Case<'_>) -> Option<Finding> {
    let (voters, _) = case.moment.voters();
    let text = format!("{voters} voters tolerate no more failures than {}", voters.checked_sub(1)?);
    // A learner that promotes itself is about to change the number.
    let mut listed = case.moment.now.members.iter().map(|member| &member.listed);
    let is_changing =
        listed.any(|it| it.is_learner && machine::membership::is_self_promoting(it.id));
    (voters % 2 == 0 && !is_changing)
        .then(|| warning("even-voters", text, "Add or remove one voter.").command("member list"))
}

pub(super) fn leader_changes(Case { moment, reading, .. }: &Case<'_>) -> Option<Finding> {
    let metrics = &reading.metrics;
    let changes = match &reading.info {
        Ok(info) => info.leader_changes_last_hour as f64,
        // The first leader is no change.
        Err(_) if is_young(moment.now, reading) => metrics.get(metrics::LEADER_CHANGES)? - 1.0,
        Err(_) => {
            metrics.growth(&moment.earlier(reading, HOUR_MS)?.1.metrics, metrics::LEADER_CHANGES)?
        }
    };
    let remedy = "Unless members were restarted, look for a slow disk, a slow network or too few CPUs, or raise --election-timeout.";
    (changes > LEADER_CHANGES_MAX).then(|| {
        warning(
            "leader-changes",
            format!("The leader has changed {changes} times within an hour"),
            remedy,
        )
        .runbook(Runbook::LEADER_CHANGES)
    })
}

/// Returns whether the member has started within the last hour.
pub(super) fn is_young(survey: &Survey, reading: &Reading) -> bool {
    let started = reading.metrics.get(metrics::STARTED);
    started.is_some_and(|started| (survey.time_ms - HOUR_MS) as f64 <= 1000.0 * started)
}

/// While the cause lasts, the finding about the disk names the hand-over.
pub(super) fn handover(case: &Case<'_>) -> Option<Finding> {
    let (reason, handover) = last_handover(case)?;
    let text = match reason {
        _ if case.reading.health() == Some(reason) => return None,
        "stalled" => "Its disk was stalled",
        "slow" => "Its disk was slow",
        "connectivity" => "Did not reach all voters",
        _ => return None,
    };
    let remedy = "Look for the cause in the member's log and in the kernel's log. If this happens \
        again, set --leader-priority=0 on the member, so that the others are preferred as leader.";
    Some(warning("handover", text, remedy).runbook(Runbook::LEADER_CHANGES).detail(handover))
}

/// Returns the reason and a description of the member's last hand-over, if that was within an hour.
pub(super) fn last_handover<'a>(case: &Case<'a>) -> Option<(&'a str, String)> {
    let (survey, metrics) = (case.moment.now, &case.reading.metrics);
    let (to, age) = metrics.by(metrics::HANDOVER_AGE, "to").next()?;
    let (reason, _) = metrics.by(metrics::HANDOVER_AGE, "reason").next()?;
    let successor = survey.members.iter().find(|member| format!("{:x}", member.listed.id) == to);
    let name = successor.map_or_else(|| "another member".to_owned(), |member| member.name());
    #[expect(clippy::cast_possible_truncation, reason = "it saturates")]
    let age_ms = (1000.0 * age) as i64;
    (0..HOUR_MS).contains(&age_ms).then(|| {
        (
            reason,
            format!("transferred leadership to {name} at {}", time(case.reading.time_ms - age_ms)),
        )
    })
}
