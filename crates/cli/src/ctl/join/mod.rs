//! `member join`: makes the stopped member of this machine a new member of a running cluster.
//!
//! The command keeps no state. It makes its plan from the settings, the directory and the member
//! list, so a second run finishes an interrupted one. The order makes each interruption safe:
//!
//! 1. The settings. From here on, a start on an empty directory cannot bootstrap a second cluster.
//! 2. The removal of the old ID. If the cluster refuses it, the member still has its data.
//! 3. The move of the data. The old ID is gone, so no voter forgets what it has acknowledged.
//! 4. The addition. It is last because a new voter may stop the cluster until the member starts.

mod directory;
mod plan;
mod ports;
mod settings;

use std::path::Path;
use std::time::{Duration, Instant};

use client::{Client, Code};
use proto::etcdserverpb::{MemberAddResponse, MemberListResponse};
use server::config::texts;
use tools::command::{Command, Flag, Invocation, run};
use tools::exit::{BAD_FEATURE, ERROR, Failure};
use tools::offer;
use tools::printer::Format;
use tools::session::context::Context;
use tools::session::print;
use tracing::instrument::WithSubscriber as _;
use tracing::subscriber::NoSubscriber;

use self::directory::Directory;
use self::plan::{Place, Plan, Role};
use self::settings::Settings;

const APPLY: Flag = Flag::switch("apply", "Carry out the steps; without it, only show them");
const LEARNER: Flag = Flag::switch("learner", "Stay a learner until `member promote`");
const VOTER: Flag =
    Flag::switch("voter", "Count toward the quorum at once, before the member has the data");
const REPLACE: Flag = Flag::switch(
    "replace",
    "Remove the old ID even if its data is intact, or if it has other peer URLs",
);

const HELP: &str = "\
    Run it on the member's machine, between `systemctl stop` and `systemctl start`, with other\n\
    members in --endpoints. <envFile> has the member's ETCD_* variables, and may have\n\
    QUORATE_ARGS. Without --apply, only shows the steps:\n\n\
    1. Sets ETCD_INITIAL_CLUSTER and ETCD_INITIAL_CLUSTER_STATE in <envFile>. If a flag or a\n   \
       configuration file overrides them, prints the values for you to set instead.\n\
    2. Removes the member's old ID, if the cluster lists one.\n\
    3. Moves any old data to before-join in the data directory, and in the WAL directory.\n\
    4. Adds the member as a learner, which votes once it has caught up.\n\n\
    Refuses if the member runs, or if the cluster has no quorum without it. After a failure, run\n\
    the command again: it skips the steps that are done.\n";

/// A cluster refuses changes until its members have been connected for five seconds.
const UNHEALTHY: &str = "etcdserver: unhealthy cluster";
const UNHEALTHY_WAIT: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

pub(super) const JOIN: Command = Command {
    is_exact: true,
    ..Command::leaf(
        "join <envFile>",
        "Prepares the stopped member of this machine to join a running cluster",
        run!(join),
    )
    .long(HELP)
    .example("  etcdctl member join /etc/default/quorate --endpoints 10.0.0.1:2379 --apply")
    .flags(&[APPLY, LEARNER, REPLACE, VOTER])
};

async fn join(invocation: Invocation) -> Result<(), Failure> {
    let [file] = invocation.texts("name the member's variables, such as /etc/default/quorate")?;
    let context = Context::new(&invocation)?;
    if !matches!(context.printer.format, Format::Simple) {
        return Err(Failure::new(BAD_FEATURE, "this command has only the output format simple"));
    }
    let unchanged = |cause| Failure::new(ERROR, format!("{cause}. Nothing was changed"));
    let settings = Settings::read(Path::new(&file)).map_err(unchanged)?;
    let role = role(&invocation, &settings)?;
    let directory = Directory::lock(&settings.config).map_err(unchanged)?;
    ports::check_free(&settings.config).map_err(unchanged)?;
    let (client, list) = list_members(&context).await.map_err(unchanged)?;
    let may_replace = invocation.values.bool(&REPLACE);
    let plan = Plan::new(settings, directory, &list, role, may_replace).map_err(unchanged)?;
    if let Place::Replaces(old) = &plan.place {
        ports::check_silent(old).await.map_err(unchanged)?;
    }
    print(&plan.text())?;
    if !invocation.values.bool(&APPLY) {
        return print("\nNothing was changed. Repeat with --apply.\n");
    }
    // The client would log the refusals that the steps expect and handle.
    let steps = carry_out(&plan, &client, context.command_timeout);
    let done = steps.with_subscriber(NoSubscriber::new()).await.map_err(|cause| {
        let remedy = "Correct the cause, and run the command again before you start the member";
        Failure::new(ERROR, format!("{cause}\nThe join is not finished. {remedy}"))
    })?;
    print(&done)
}

fn role(invocation: &Invocation, settings: &Settings) -> Result<Role, Failure> {
    let is_replica = settings.config.cluster.site.role == node::MemberRole::Replica;
    match (is_replica || invocation.values.bool(&LEARNER), invocation.values.bool(&VOTER)) {
        (false, false) => Ok(Role::Promoting),
        (true, false) => Ok(Role::Learner),
        (false, true) => Ok(Role::Voter),
        (true, true) => Err(Failure::bad_arguments("a learner or a replica cannot have --voter")),
    }
}

/// The member is stopped, so a linearizable list shows that the others have a quorum without it.
async fn list_members(context: &Context) -> Result<(Client, MemberListResponse), String> {
    let client = context.client().await.map_err(|failure| {
        let cause = failure.message.unwrap_or_default();
        format!(
            "{cause}.\nCheck the flags for TLS, and note that --endpoints has to name other \
             members than this one"
        )
    })?;
    let list = client.with_timeout(context.command_timeout).member_list(true).await;
    let list = list.map_err(|error| {
        format!(
            "cannot list the members: {error}. The cluster needs a quorum without this member. \
             If this member was added already, or still has its data, start it. Otherwise, see \
             `quorate ctl doctor`"
        )
    })?;
    Ok((client, list))
}

/// Takes the steps, and returns what is left for the operator to do.
async fn carry_out(plan: &Plan, client: &Client, timeout: Duration) -> Result<String, String> {
    if let Some(edited) = &plan.edited {
        plan.settings.write(edited)?;
    }
    if let Place::Replaces(old) = &plan.place {
        let removed = change(client, timeout, async |it| it.member_remove(old.id).await).await;
        removed.map_err(|error| format!("cannot remove {:x}: {}", old.id, explained(&error)))?;
    }
    plan.directory.move_aside()?;
    let added = if let Place::Reserved(member) = &plan.place {
        member.clone()
    } else {
        let added = add(plan, client, timeout).await;
        let added =
            added.map_err(|error| format!("cannot add the member: {}", explained(&error)))?;
        let member = added.member.unwrap_or_default();
        let config = &plan.settings.config;
        if plan::initial_cluster(config, &added.members, Some(member.id)) != plan.initial_cluster {
            return Err("the members have changed meanwhile, so the settings are outdated".into());
        }
        member
    };
    let (id, cluster) = (added.id, plan.cluster);
    let done = format!("\nMember {id:x} is ready to join cluster {cluster:x}. Start it now.\n");
    if plan.role != Role::Promoting || Role::of(&added) != Role::Learner {
        return Ok(done);
    }
    let promote = offer::ctl("member promote", &[format!("{id:x}")]);
    Ok(format!("{done}It does not promote itself. When it has caught up, run:\n  {promote}\n"))
}

async fn add(
    plan: &Plan,
    client: &Client,
    timeout: Duration,
) -> Result<MemberAddResponse, client::Error> {
    let urls = || texts(&plan.settings.config.urls.advertise_peer).into_iter().map(str::to_owned);
    if plan.role == Role::Promoting {
        match change(client, timeout, async |it| it.member_add_promoting(urls().collect()).await)
            .await
        {
            // etcd has only plain learners.
            Err(error) if error.code() == Some(Code::Unimplemented) => {}
            added => return added,
        }
    }
    let is_learner = plan.role != Role::Voter;
    change(client, timeout, async |it| it.member_add(urls().collect(), is_learner).await).await
}

/// Repeats only a refusal, because any other error leaves the outcome open.
async fn change<T>(
    client: &Client,
    timeout: Duration,
    call: impl AsyncFn(&Client) -> Result<T, client::Error>,
) -> Result<T, client::Error> {
    let started = Instant::now();
    loop {
        match call(&client.with_timeout(timeout)).await {
            Err(error) if is_unhealthy(&error) && started.elapsed() < UNHEALTHY_WAIT => {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            result => return result,
        }
    }
}

fn is_unhealthy(error: &client::Error) -> bool {
    matches!(error, client::Error::Refused { text, .. } if text == UNHEALTHY)
}

fn explained(error: &client::Error) -> String {
    let remedy = if is_unhealthy(error) {
        ". Too few voters are healthy; `quorate ctl doctor` shows which"
    } else if error.is_permission_denied() || error.is_user_missing() {
        ". The command needs a user with the role root"
    } else if error.to_string().contains("too many learner") {
        ". Raise --max-learners on the other members, or pass --voter"
    } else {
        ""
    };
    format!("{error}{remedy}")
}
