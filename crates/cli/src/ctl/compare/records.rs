//! Compares what no hash covers: users, roles, leases, alarms, and the names and URLs of members.
//!
//! These cannot be read at a revision, so a change may come between the answers of two members. A record counts as equal
//! once all members have agreed on it, and as different if they never have and it did not change.

use std::collections::{BTreeMap, BTreeSet};

use client::{Client, Error};
use proto::etcdserverpb::{
    AuthRoleGetRequest, AuthRoleListRequest, AuthStatusRequest, AuthUserGetRequest,
    AuthUserListRequest, Member,
};
use rpc::api::errors;
use rpc::api::status::Status;
use tools::exit::{ERROR, Failure};
use tools::session::context::Context;

use super::{ATTEMPTS_MAX, PAUSE, ask_all, name, unsure};

/// The contents of a member's records, by titles such as `role "app"`.
type Records = BTreeMap<String, String>;

#[derive(Default)]
pub(super) struct Compared {
    /// A sentence for each record that differs.
    pub(super) differences: Vec<String>,
    /// The members whose role is not to serve these records.
    pub(super) left_out: Vec<String>,
}

pub(super) async fn compare(context: &Context, members: &[Member]) -> Result<Compared, Failure> {
    let read_first = async |client: &Client| read_if_served(context, client).await;
    let read_again = async |client: &Client| read(context, client).await;
    let (mut compared, mut serving, mut first) = (Compared::default(), Vec::new(), Vec::new());
    for (member, answer) in members.iter().zip(ask_all(context, members, read_first).await?) {
        match answer.map_err(|error| unsure(member, &error))? {
            Some(records) => {
                serving.push(member.clone());
                first.push(records);
            }
            None => compared.left_out.push(name(member)),
        }
    }
    let titles = first.iter().flat_map(Records::keys);
    let mut open: BTreeSet<_> = titles.filter(|title| dissenter(&first, title).is_some()).collect();
    let mut steady = open.clone();
    for _attempt in 1..ATTEMPTS_MAX {
        if open.is_empty() {
            break;
        }
        tokio::time::sleep(PAUSE).await;
        let mut all = Vec::new();
        for (member, answer) in serving.iter().zip(ask_all(context, &serving, &read_again).await?) {
            all.push(answer.map_err(|error| unsure(member, &error))?);
        }
        open.retain(|title| dissenter(&all, title).is_some());
        steady.retain(|title| {
            all.iter().zip(&first).all(|(now, then)| now.get(*title) == then.get(*title))
        });
    }
    if let Some(title) = open.first().filter(|_| steady.is_empty()) {
        return Err(Failure::new(ERROR, format!("cannot compare: {title} keeps changing")));
    }
    for title in steady {
        let other = &serving[dissenter(&first, title).expect("it differed from the start")];
        compared.differences.push(format!(
            "{} and {} differ in {title}",
            name(&serving[0]),
            name(other)
        ));
    }
    Ok(compared)
}

/// Returns the place of a member that disagrees with the first.
fn dissenter(all: &[Records], title: &str) -> Option<usize> {
    all.iter().position(|records| records.get(title) != all[0].get(title))
}

/// Returns `None` for a learner that is no replica.
async fn read_if_served(context: &Context, client: &Client) -> Result<Option<Records>, Error> {
    match Box::pin(read(context, client)).await {
        Err(error) if says(&error, &errors::NOT_SUPPORTED_FOR_LEARNER) => Ok(None),
        records => records.map(Some),
    }
}

async fn read(context: &Context, client: &Client) -> Result<Records, Error> {
    // Each call has the whole timeout, because there may be thousands of users.
    let client = || client.with_timeout(context.command_timeout);
    // This is linearizable, and so brings the member's list of leases up to date.
    let auth = client().auth_status(AuthStatusRequest {}).await?;
    let mut records = Records::from([
        ("the state of authentication".to_owned(), auth.enabled.to_string()),
        ("the auth revision".to_owned(), auth.auth_revision.to_string()),
    ]);
    // Only members without the v2 API list its leases.
    let leases = client().lease_leases().await?.leases.into_iter();
    for lease in leases.filter(|lease| !service::v2::has_lease_prefix(lease.id)) {
        records.insert(format!("lease {:016x}", lease.id), String::new());
    }
    for alarm in client().alarm_list().await?.alarms {
        let title = format!("alarm {} of {:x}", alarm.alarm().as_str_name(), alarm.member_id);
        records.insert(title, String::new());
    }
    for mut member in client().member_list(true).await?.members {
        member.peer_urls.sort();
        member.client_urls.sort();
        records.insert(format!("member {:x}", member.id), format!("{member:?}"));
    }
    for name in client().user_list(AuthUserListRequest {}).await?.users {
        let title = format!("user {name:?}");
        match client().user_get(AuthUserGetRequest { name }).await {
            Err(error) if says(&error, &errors::USER_NOT_FOUND) => {}
            user => drop(records.insert(title, format!("{:?}", user?.roles))),
        }
    }
    // `root` has all permissions, whatever is stored.
    let roles = client().role_list(AuthRoleListRequest {}).await?.roles;
    for role in roles.into_iter().filter(|role| role != machine::ROOT) {
        let title = format!("role {role:?}");
        // The order counts, because it decides what the next grant changes.
        match client().role_get(AuthRoleGetRequest { role }).await {
            Err(error) if says(&error, &errors::ROLE_NOT_FOUND) => {}
            role => drop(records.insert(title, format!("{:?}", role?.perm))),
        }
    }
    Ok(records)
}

fn says(error: &Error, status: &Status) -> bool {
    matches!(error, Error::Refused { text, .. } if *text == status.message)
}
