//! The calls of the page. It names no address and no RPC, so the console is no proxy.

use std::time::Duration;

use http::StatusCode;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::{Console, Refusal, refusal};
use crate::inspect::name::{Name, Revision, escaped};

/// The map shows two levels, and skips one that has a single prefix.
const SPACE_DEPTH: u32 = 3;
/// How long a page of changes is searched before it is shown.
const SEARCH_TIME: Duration = Duration::from_secs(2);

#[derive(Default, Deserialize)]
#[serde(default)]
struct Arguments {
    key: Name,
    from: Name,
    revision: Revision,
    skipped: usize,
    part: String,
}

impl Console {
    pub(super) async fn call(&self, name: &str, body: &[u8]) -> Result<Value, Refusal> {
        let Self { cluster, secrets, .. } = self;
        let Arguments { key, from, revision, skipped, part } = parse(body)?;
        Ok(match name {
            "session" => json!({
                "user": cluster.user().map(|user| escaped(user.as_bytes())),
                "allowsWrites": self.allows_writes,
                "showsSecrets": secrets.are_shown,
            }),
            "cluster" => {
                cluster.survey().await?;
                json!({ "health": cluster.health(), "charts": cluster.charts() })
            }
            "space" => json!(cluster.space(key, SPACE_DEPTH, &self.keys_read).await?),
            "progress" => json!({ "keysRead": self.keys_read.get() }),
            "load" => json!(cluster.load(parse(body)?).await?),
            "destructive" => json!(cluster.destructive().await?),
            "history" => json!(cluster.history(&parse(body)?, SEARCH_TIME).await?),
            "difference" => json!(cluster.difference(secrets, &key, revision).await?),
            "folder" => json!(cluster.folder(&key, &from).await?),
            "search" => json!(cluster.search(&key, &from, &part).await?),
            "key" => json!({ "key": cluster.key(secrets, key).await? }),
            "prefixes" => json!(cluster.own_prefixes().await?),
            "leases" => json!(cluster.leases(skipped).await?),
            "write" if self.allows_writes => json!(self.write(parse(body)?).await?),
            _ => return Err(refusal(StatusCode::NOT_FOUND, "there is no such call")),
        })
    }
}

fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, Refusal> {
    serde_json::from_slice(body).map_err(|error| {
        Refusal(StatusCode::BAD_REQUEST, format!("the address of this page is not valid: {error}"))
    })
}
