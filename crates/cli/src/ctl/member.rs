//! `member` and its subcommands.

use std::ffi::OsString;

use client::{Client, Code};
use proto::etcdserverpb::{
    Member, MemberListResponse, MemberPromoteResponse, MemberRemoveResponse, MemberUpdateResponse,
};
use tools::command::{Command, Flag, Invocation, Kind, run};
use tools::exit::{ERROR, Failure};
use tools::go;
use tools::printer::{MemberAdded, MemberChanged};
use tools::program::is_quorate;
use tools::session::context::Context;

use super::MAINTENANCE;
use super::get::is_serializable;
use super::join::JOIN;

const CONSISTENCY: Flag =
    Flag::with("consistency", Kind::String, "l", "Linearizable(l) or Serializable(s)");
const LEARNER: Flag = Flag::switch("learner", "indicates if the new member is raft learner");
const PROMOTE: Flag = Flag::switch(
    "promote",
    "the new member is a learner that promotes itself when it has caught up",
);
const NEW_PEER_URLS: Flag =
    Flag::text("peer-urls", "comma separated peer URLs for the new member.");
const UPDATED_PEER_URLS: Flag =
    Flag::text("peer-urls", "comma separated peer URLs for the updated member.");

/// Almost every ID has this many. The host name of a Docker container has 12.
const ID_DIGITS_MIN: usize = 13;

const LIST_HELP: &str = "When --write-out is set to simple, this command prints out comma-separated member lists for \
     each endpoint.\nThe items in the lists are ID, Status, Name, Peer Addrs, Client Addrs, Is \
     Learner.\n";

const REPLACE_HELP: &str = "\
    Removes the member, and adds a learner with the same peer URLs. The learner promotes\n\
    itself when it has caught up.\n\n\
    A running member moves its data aside and rejoins by itself. A stopped member does so at\n\
    its next start only with --auto-repair=full. Otherwise, start it with an empty data\n\
    directory and the settings that this command prints.\n";

/// The command.
pub(super) const MEMBER: Command = Command {
    usage: "member <subcommand>",
    short: "Membership related commands. Use `etcdctl member --help` to see subcommands",
    long: Some("Membership related commands"),
    group: MAINTENANCE,
    children: &[
        Command::leaf("add <memberName> [options]", "Adds a member into the cluster", run!(add))
            .flags(&[LEARNER, NEW_PEER_URLS, PROMOTE]),
        JOIN,
        Command::leaf("list", "Lists all members in the cluster", run!(list))
            .long(LIST_HELP)
            .flags(&[CONSISTENCY]),
        Command::leaf(
            "promote <memberID>",
            "Promotes a non-voting member in the cluster",
            run!(promote),
        )
        .long("Promotes a non-voting learner member to a voting one in the cluster.\n"),
        Command::leaf("remove <memberID>", "Removes a member from the cluster", run!(remove)),
        Command::leaf(
            "replace <memberName|memberID>",
            "Replaces a member with a new one at the same peer URLs",
            run!(replace),
        )
        .long(REPLACE_HELP),
        Command::leaf(
            "update <memberID> [options]",
            "Updates a member in the cluster",
            run!(update),
        )
        .flags(&[UPDATED_PEER_URLS]),
    ],
    ..Command::NONE
};

async fn list(invocation: Invocation) -> Result<(), Failure> {
    let serializable = is_serializable(invocation.values.text(&CONSISTENCY))?;
    let context = Context::new(&invocation)?;
    let answer = context.hurried_client().await?.member_list(!serializable).await?;
    context.show(&answer)
}

async fn add(invocation: Invocation) -> Result<(), Failure> {
    let name = match invocation.arguments.as_slice() {
        [] => return Err(Failure::bad_arguments("member name not provided")),
        [name] => name.to_string_lossy(),
        several => return Err(Failure::bad_arguments(too_many_arguments(several))),
    };
    let peer_urls = peer_urls(&invocation, &NEW_PEER_URLS)?;
    let is_learner = invocation.values.bool(&LEARNER);
    let context = Context::new(&invocation)?;
    let client = context.hurried_client().await?;
    let answer = if invocation.values.bool(&PROMOTE) {
        client.member_add_promoting(split(peer_urls)).await.map_err(needs_this_release)?
    } else {
        client.member_add(split(peer_urls), is_learner).await?
    };
    context.show(&MemberAdded { answer, name: &name, peer_urls })
}

async fn replace(invocation: Invocation) -> Result<(), Failure> {
    let [text] = invocation.texts("member name or ID is not provided")?;
    let context = Context::new(&invocation)?;
    let MemberListResponse { header, members } =
        context.hurried_client().await?.member_list(true).await?;
    let old = named(&members, &text)?.ok_or_else(|| Failure::new(ERROR, unknown(&text)))?;
    // A member cannot add its own successor. The given endpoints come first, because advertised ones may not be reachable.
    let others = members
        .iter()
        .filter(|it| it.id != old.id && !it.is_learner)
        .flat_map(|it| it.client_urls.clone());
    let mut endpoints = context.endpoints(false).await?;
    endpoints.retain(|_| header.is_some_and(|header| header.member_id != old.id));
    endpoints.extend(others);
    let mut failure = Failure::new(ERROR, "no other voter has started");
    for endpoint in endpoints {
        let status = context.ask(&endpoint, async |client| client.status().await).await?;
        if !status.is_ok_and(|status| {
            !status.is_learner && status.header.is_some_and(|it| it.member_id != old.id)
        }) {
            failure = Failure::new(ERROR, "no other voter answers");
            continue;
        }
        match context.ask(&endpoint, async |client| client.member_replace(old.id).await).await? {
            Ok(answer) => {
                return context.show(&MemberAdded {
                    answer,
                    name: &old.name,
                    peer_urls: &old.peer_urls.join(","),
                });
            }
            Err(error) if error.code() == Some(Code::Unimplemented) => {
                failure = needs_this_release(error)
            }
            Err(error) => return Err(error.into()),
        }
    }
    Err(failure)
}

fn needs_this_release(error: client::Error) -> Failure {
    if error.code() != Some(Code::Unimplemented) {
        return error.into();
    }
    Failure::new(
        ERROR,
        "nothing was changed: etcd has no learners that promote themselves; use `member add --learner` and `member promote`",
    )
}

async fn remove(invocation: Invocation) -> Result<(), Failure> {
    let member = member_argument(&invocation)?;
    let context = Context::new(&invocation)?;
    let client = context.hurried_client().await?;
    let id = find_id(&client, &member).await?;
    let MemberRemoveResponse { header, members } = client.member_remove(id).await?;
    context.show(&MemberChanged(id, "removed from", MemberListResponse { header, members }))
}

async fn update(invocation: Invocation) -> Result<(), Failure> {
    let member = member_argument(&invocation)?;
    let peer_urls = split(peer_urls(&invocation, &UPDATED_PEER_URLS)?);
    let context = Context::new(&invocation)?;
    let client = context.hurried_client().await?;
    let id = find_id(&client, &member).await?;
    let MemberUpdateResponse { header, members } = client.member_update(id, peer_urls).await?;
    context.show(&MemberChanged(id, "updated in", MemberListResponse { header, members }))
}

async fn promote(invocation: Invocation) -> Result<(), Failure> {
    let member = member_argument(&invocation)?;
    let context = Context::new(&invocation)?;
    let client = context.hurried_client().await?;
    let id = find_id(&client, &member).await?;
    let MemberPromoteResponse { header, members } = client.member_promote(id).await?;
    context.show(&MemberChanged(id, "promoted in", MemberListResponse { header, members }))
}

fn member_argument(invocation: &Invocation) -> Result<String, Failure> {
    let [text] = invocation.texts("member ID is not provided")?;
    match go::parse_unsigned_hex(&text) {
        Err(error) if !is_quorate() => {
            Err(Failure::bad_arguments(format!("bad member ID arg ({error}), expecting ID in Hex")))
        }
        _ => Ok(text),
    }
}

/// Returns the ID of the member whose name or ID is `text`. Under the name etcdctl, it is always an ID.
pub(super) async fn find_id(client: &Client, text: &str) -> Result<u64, Failure> {
    let id = go::parse_unsigned_hex(text).ok();
    // Names such as `db1` are hexadecimal too.
    if let Some(id) = id.filter(|_| !is_quorate() || text.len() >= ID_DIGITS_MIN) {
        return Ok(id);
    }
    let members = client.member_list(true).await?.members;
    let id = named(&members, text)?.map(|member| member.id).or(id);
    // The status of etcdctl for an argument that is no ID.
    id.ok_or_else(|| Failure::bad_arguments(unknown(text)))
}

fn named<'a>(members: &'a [Member], text: &str) -> Result<Option<&'a Member>, Failure> {
    let id = go::parse_unsigned_hex(text).ok();
    let mut found = members
        .iter()
        .filter(|member| (!text.is_empty() && member.name == text) || Some(member.id) == id);
    match (found.next(), found.next()) {
        (only, None) => Ok(only),
        _ => {
            Err(Failure::new(ERROR, format!("several members have the name {text:?}; give the ID")))
        }
    }
}

fn unknown(text: &str) -> String {
    format!("no member has the name or ID {text:?}; see `member list`")
}

/// Returns the given URLs. The option `flag` is required.
fn peer_urls<'a>(invocation: &'a Invocation, flag: &'a Flag) -> Result<&'a str, Failure> {
    let urls = invocation.values.text(flag);
    if urls.is_empty() {
        return Err(Failure::bad_arguments("member peer urls not provided"));
    }
    Ok(urls)
}

fn split(urls: &str) -> Vec<String> {
    urls.split(',').map(str::to_owned).collect()
}

/// Returns an error for a URL among the arguments, which etcdctl 2 accepted without an option.
fn too_many_arguments(arguments: &[OsString]) -> String {
    let texts = arguments.iter().map(|argument| argument.to_string_lossy());
    let urls = texts.filter(|text| text.to_lowercase().starts_with("http"));
    let hints: Vec<_> = urls.map(|url| format!(", did you mean --peer-urls={url}")).collect();
    format!("too many arguments{}", hints.concat())
}
