//! `standby`: makes a new cluster of replicas whose cluster is lost. `node::standby::plan` decides the steps.

mod replicas;
mod report;

use std::time::{Duration, Instant};

use client::StandbyCall;
use node::standby::Stage;
use node::standby::plan::{self, Replica, Step};
use proto::quoratepb::PromotionPlan;
use tools::command::{Command, Flag, Invocation, Kind, run};
use tools::exit::{ERROR, Failure};
use tools::inspect::member_lists;
use tools::offer;
use tools::session::context::Context;
use tools::session::{complain, print};
use tools::wording::{is_json, shell_word};

use replicas::Replicas;

const POLL: Duration = Duration::from_millis(100);
/// Between the statuses that confirm a difference.
const PAUSE: Duration = Duration::from_secs(1);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// The time for which a replica may be silent, or fail to take a step, before the command gives up.
const SILENCE_MAX: Duration = Duration::from_mins(1);

const APPLY: Flag =
    Flag::switch("apply", "Promote the replicas; without it, only show what would happen");
const WITHOUT: Flag = Flag::with(
    "without",
    Kind::Strings,
    "",
    "Names of learners to leave out, because they are lost or do not belong to this standby",
);

pub(super) const STANDBY: Command = Command {
    usage: "standby <subcommand>",
    short: "Promotes replicas to a new cluster after their cluster is lost",
    group: super::MAINTENANCE,
    is_exact: true,
    children: &[
        Command::leaf(
            "cancel",
            "Cancels an unfinished promotion, so that the replicas follow their cluster again",
            run!(cancel),
        )
        .flags(&[WITHOUT]),
        Command::leaf(
            "promote",
            "Turns the replicas in --endpoints into the voters of a new cluster",
            run!(promote),
        )
        .long(
            "Turns the replicas in --endpoints into the voters of a new cluster. Use it when the\n\
             old cluster is lost. Without --apply, only shows what would happen.\n\n\
             A promotion cannot be undone, and the new cluster lacks the writes that had not\n\
             reached the replicas. Nothing merges the two clusters later.\n",
        )
        .flags(&[APPLY, WITHOUT])
        .example("  etcdctl standby promote --endpoints asia1:2379,asia2:2379,asia3:2379"),
        Command::leaf(
            "status",
            "Shows up to which time the replicas in --endpoints have all writes",
            run!(status),
        ),
    ],
    ..Command::NONE
};

async fn status(invocation: Invocation) -> Result<(), Failure> {
    let (replicas, is_json) = connect(&invocation)?;
    let (mut found, mut failures) = (Vec::new(), Vec::new());
    for answer in replicas.ask_each().await {
        match answer {
            Ok(replica) if replica.status.is_replica || replica.plan().is_some() => {
                found.push(replica)
            }
            Ok(other) => failures.push(plan::Refusal::NoReplica(other.name).to_string()),
            Err(problem) => failures.push(problem.text),
        }
    }
    print(&report::status(&found, is_json))?;
    failures.extend(two_clusters(&found));
    failures.extend(two_lists(&replicas, &found).await);
    if failures.is_empty() { Ok(()) } else { Err(refused(failures.join("\n"))) }
}

/// Replicas that have stored the same plan are on their way into one cluster.
fn two_clusters(found: &[Replica]) -> Option<String> {
    let pair = pairs(found).find(|[one, other]| {
        one.cluster() != other.cluster() && (one.plan().is_none() || one.plan() != other.plan())
    })?;
    let [one, other] = pair.map(|it| format!("{} ({:x})", it.name.escape_debug(), it.cluster()));
    Some(format!(
        "{one} and {other} belong to different clusters. If a promotion has left one out, stop it, move its data away, and add it to the new cluster"
    ))
}

async fn two_lists(replicas: &Replicas, found: &[Replica]) -> Option<String> {
    let mut suspects = pairs(found)
        .filter(|[one, other]| {
            one.cluster() == other.cluster()
                && member_lists::differ(&one.status.members, &other.status.members)
        })
        .peekable();
    suspects.peek()?;
    let mut later = Vec::new();
    for _round in 0..2 {
        tokio::time::sleep(PAUSE).await;
        later.extend(replicas.ask_each().await.into_iter().flatten());
    }
    let samples = |id| {
        let own = found.iter().chain(&later).filter(|it| it.id == id);
        let own: Vec<_> = own.map(|it| (it.status.applied_index, &it.status.members[..])).collect();
        own.try_into().ok()
    };
    suspects.find_map(|pair| {
        let [one, other] = pair.map(|it| it.name.escape_debug().to_string());
        member_lists::have_diverged(samples(pair[0].id)?, samples(pair[1].id)?)
            .then(|| member_lists::describe_difference(&one, &other))
    })
}

fn pairs(all: &[Replica]) -> impl Iterator<Item = [&Replica; 2]> {
    all.iter().flat_map(move |one| all.iter().map(move |other| [one, other]))
}

async fn promote(invocation: Invocation) -> Result<(), Failure> {
    let (mut replicas, is_json) = connect(&invocation)?;
    let found = replicas.leave_out(&without(&invocation)).await?;
    let without = without(&invocation);
    let plan = plan::choose(&found, &without, random).map_err(refused)?;
    if !is_json {
        print(&report::plan(&found, &plan, &without))?;
    }
    if found.iter().all(|it| it.record.stage() < Stage::Ordered) {
        complain(&report::quotas(&found, &plan, &replicas.metrics().await))?;
    }
    let applies = invocation.values.bool(&APPLY);
    if applies {
        carry_out(&replicas, &plan).await?;
    }
    if is_json {
        print(&report::plan_json(&plan, &without, applies))
    } else if applies {
        print(&report::done(&found, &plan, &without))
    } else {
        let option = if without.is_empty() {
            String::new()
        } else {
            format!(" --without={}", shell_word(&without.join(",")))
        };
        let command = offer::ctl(&format!("standby promote --apply{option}"), &[]);
        print(&format!("\nNothing was changed. Repeat with --apply.\n  {command}\n"))
    }
}

/// Takes steps until all replicas vote.
async fn carry_out(replicas: &Replicas, plan: &PromotionPlan) -> Result<(), Failure> {
    let (mut answered, mut shown) = (Instant::now(), (String::new(), Instant::now()));
    loop {
        let activity = match step(replicas, plan).await {
            Ok(None) => return Ok(()),
            Ok(Some(activity)) => {
                answered = Instant::now();
                activity
            }
            Err(problem) if problem.may_pass && answered.elapsed() < PROGRESS_INTERVAL => {
                shown.0.clone()
            }
            Err(problem) if problem.may_pass && answered.elapsed() < SILENCE_MAX => problem.text,
            Err(problem) => {
                return Err(refused(format!(
                    "{}\nThis command has not finished the promotion, and is safe to repeat. `standby status` shows how far it is.",
                    problem.text
                )));
            }
        };
        if activity != shown.0 || shown.1.elapsed() >= PROGRESS_INTERVAL {
            complain(&format!("{activity}\n"))?;
            shown = (activity, Instant::now());
        } else {
            tokio::time::sleep(POLL).await;
        }
    }
}

/// Takes the next step and describes it; `None` after the last.
async fn step(
    replicas: &Replicas,
    plan: &PromotionPlan,
) -> Result<Option<String>, replicas::Problem> {
    let found = replicas.ask_all().await?;
    let (name, founder) =
        (|place: usize| found[place].name.escape_debug(), plan.members[0].name.escape_debug());
    Ok(Some(match plan::next_step(&found, plan)? {
        Step::Detach(place) => {
            replicas.call(place, StandbyCall::Detach, Some(plan)).await?;
            format!("{} has left the old cluster", name(place))
        }
        Step::Promote(place) => {
            replicas.call(place, StandbyCall::Promote, Some(plan)).await?;
            format!("{} restarts in the new cluster", name(place))
        }
        Step::AwaitFounder => format!("waiting for {founder} to serve"),
        Step::AwaitVoter(place) => format!(
            "{founder} accepts writes; waiting for {} to copy the data and vote",
            name(place)
        ),
        Step::Done => return Ok(None),
    }))
}

async fn cancel(invocation: Invocation) -> Result<(), Failure> {
    let (mut replicas, is_json) = connect(&invocation)?;
    let found = replicas.leave_out(&without(&invocation)).await?;
    if let Some(promoted) = found.iter().find(|it| it.record.stage() >= Stage::Ordered) {
        return Err(refused(format!(
            "{} is promoted already, which cannot be undone: finish with `standby promote --apply`",
            promoted.name
        )));
    }
    for (place, plan) in found.iter().map(Replica::plan).enumerate() {
        let Some((plan, founder)) = plan.and_then(|plan| Some((plan, plan.members.first()?)))
        else {
            continue;
        };
        // The founder decides between this command and a concurrent promotion, unless it has gone on to another plan.
        let decider = found.iter().position(|it| it.is(founder));
        if decider.is_none() && !without(&invocation).contains(&founder.name.as_str()) {
            return Err(refused(format!(
                "{0} may be promoted already. Add it to the endpoints; if it is lost permanently, \
                 pass --without {0}",
                founder.name
            )));
        }
        let decider = decider.filter(|it| found[*it].plan().is_none_or(|own| own == plan));
        for place in decider.into_iter().chain([place]) {
            replicas
                .call(place, StandbyCall::Cancel, Some(plan))
                .await
                .map_err(|problem| refused(problem.text))?;
        }
    }
    let found = replicas.ask_all().await.map_err(|problem| refused(problem.text))?;
    print(&report::status(&found, is_json))
}

/// Also returns whether the output is JSON.
fn connect(invocation: &Invocation) -> Result<(Replicas, bool), Failure> {
    let [] = invocation.texts("standby takes no arguments: name the replicas with --endpoints")?;
    let context = Context::new(invocation)?;
    let is_json = is_json(context.printer.format)?;
    Ok((Replicas::open(context)?, is_json))
}

fn without(invocation: &Invocation) -> Vec<&str> {
    invocation
        .values
        .text(&WITHOUT)
        .split(',')
        .map(str::trim)
        .filter(|name| !name.is_empty())
        .collect()
}

fn random() -> u64 {
    getrandom::u64().expect("the system has random bytes")
}

fn refused(reason: impl std::fmt::Display) -> Failure {
    Failure::new(ERROR, reason)
}
