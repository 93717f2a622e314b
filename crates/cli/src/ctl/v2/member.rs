//! `member`: lists, adds and removes members.

use http::Method;
use serde::Deserialize;
use serde_json::json;
use tools::exit::Failure;
use tools::go::{push, quote};
use tools::session::{complain, print};

use super::cluster::{Cluster, Query};
use super::{Action, Call, Command, FAILED, HELP};

const PATH: &str = "/v2/members";

pub(super) const MEMBER: Command = Command {
    name: "member",
    usage: "member add, remove and list subcommands",
    flags: &[HELP],
    action: Action::Group(&[
        Command::new("list", "enumerate existing cluster members", &[], |call| {
            Box::pin(list(call))
        }),
        Command::new("add", "add a new member to the etcd cluster", &[], |call| {
            Box::pin(add(call))
        }),
        Command::new("remove", "remove an existing member from the etcd cluster", &[], |call| {
            Box::pin(remove(call))
        }),
        Command::new("update", "update an existing member in the etcd cluster", &[], |call| {
            Box::pin(update(call))
        }),
    ]),
};

#[derive(Debug, Deserialize)]
struct Members {
    members: Vec<Member>,
}

#[derive(Debug, Deserialize)]
struct Member {
    id: String,
    name: String,
    #[serde(rename = "peerURLs")]
    peer_urls: Vec<String>,
    #[serde(rename = "clientURLs")]
    client_urls: Vec<String>,
}

#[derive(Debug, Deserialize)]
struct Refusal {
    message: String,
}

async fn list(call: Call) -> Result<(), Failure> {
    if !call.arguments.is_empty() {
        return Err(failure("No arguments accepted"));
    }
    let mut text = String::new();
    for Member { id, name, peer_urls, client_urls } in members(&connect(&call).await?).await? {
        let (peer_urls, client_urls) = (peer_urls.join(","), client_urls.join(","));
        push(
            &mut text,
            format_args!("{id}: name={name} peerURLs={peer_urls} clientURLs={client_urls}\n"),
        );
    }
    print(&text)
}

async fn add(call: Call) -> Result<(), Failure> {
    let [name, url] = &call.arguments[..] else {
        return Err(failure("Provide a name and a single member peerURL"));
    };
    let cluster = connect(&call).await?;
    let query = with_urls(Query::new(Method::POST, PATH), url)?;
    let added = ask(&cluster, &query).await?;
    let added: Member = serde_json::from_slice(&added).map_err(failure)?;
    print(&format!("Added member named {name} with ID {} to cluster\n", added.id))?;
    let mut urls = Vec::new();
    for member in members(&cluster).await? {
        let name = if member.id == added.id { name } else { &member.name };
        urls.extend(member.peer_urls.iter().map(|url| format!("{name}={url}")));
    }
    print(&format!(
        "\nETCD_NAME={}\nETCD_INITIAL_CLUSTER={}\nETCD_INITIAL_CLUSTER_STATE=\"existing\"\n",
        quote(name.as_bytes()),
        quote(urls.join(",").as_bytes())
    ))
}

async fn remove(call: Call) -> Result<(), Failure> {
    let [id] = &call.arguments[..] else {
        return Err(failure("Provide a single member ID"));
    };
    let cluster = connect(&call).await?;
    let known = members(&cluster).await.map_err(|Failure { code, message }| {
        let reason = message.unwrap_or_default();
        Failure::new(code, format_args!("Error while verifying ID against known members: {reason}"))
    })?;
    for member in known.iter().filter(|member| member.name == *id) {
        let Member { id, name, .. } = member;
        complain(&format!(
            "Found a member named {name}; if this is correct, please use its ID, eg:\n\tetcdctl member remove {id}\n"
        ))?;
    }
    if !known.iter().any(|member| member.id == *id) {
        let text = format!("Couldn't find a member in the cluster with an ID of {id}.");
        return Err(failure(text));
    }
    let query = Query::new(Method::DELETE, &format!("{PATH}/{id}"));
    ask(&cluster, &query).await?;
    print(&format!("Removed member {id} from cluster\n"))
}

async fn update(call: Call) -> Result<(), Failure> {
    let [id, urls] = &call.arguments[..] else {
        return Err(failure(
            "Provide an ID and a list of comma separated peerURL (0xabcd http://example.com,http://example1.com)",
        ));
    };
    let cluster = connect(&call).await?;
    let query = with_urls(Query::new(Method::PUT, &format!("{PATH}/{id}")), urls)?;
    ask(&cluster, &query).await?;
    print(&format!("Updated member with ID {id} in cluster\n"))
}

/// These commands know only one exit code.
pub(super) fn failure(reason: impl std::fmt::Display) -> Failure {
    Failure::new(FAILED, reason)
}

pub(super) async fn connect(call: &Call) -> Result<Cluster, Failure> {
    Cluster::connect(&call.values).await.map_err(|failure| Failure { code: FAILED, ..failure })
}

async fn members(cluster: &Cluster) -> Result<Vec<Member>, Failure> {
    let listed = ask(cluster, &Query::new(Method::GET, PATH)).await?;
    let Members { members } = serde_json::from_slice(&listed).map_err(failure)?;
    Ok(members)
}

fn with_urls(query: Query, urls: &str) -> Result<Query, Failure> {
    let urls: Vec<String> = urls.split(',').map(str::to_owned).collect();
    client::check_peer_urls(&urls).map_err(failure)?;
    Ok(query.document(&json!({ "peerURLs": urls })))
}

/// Returns the body of a successful response.
pub(super) async fn ask(cluster: &Cluster, query: &Query) -> Result<bytes::Bytes, Failure> {
    let response =
        cluster.open(query).await.map_err(|failure| Failure { code: FAILED, ..failure })?;
    let (head, body) = response.whole().await?;
    if head.status.is_success() {
        return Ok(body);
    }
    Err(match serde_json::from_slice(&body) {
        Ok(Refusal { message }) => failure(message),
        Err(_) => failure(format_args!("unexpected status code {}", head.status.as_u16())),
    })
}
