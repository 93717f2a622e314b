//! Finds keys by a part of their name. etcd has no call for that, so this reads the names in order, a bounded number at a time.

use std::time::{Duration, Instant};

use client::Client;
use proto::etcdserverpb::RangeRequest;
use serde::Serialize;

use super::Problem;
use super::cluster::Cluster;
use super::keys::{NO_LEADER, ONLY_READABLE, Range, is_before, readable, remaining};
use super::name::{self, Name, escaped};

const MATCHES_MAX: usize = 200;
/// etcd counts the whole range for each read, so a few large reads cost less than many small ones.
const READ_KEYS: i64 = 5000;
const READS_MAX: usize = 10;
/// After this time, no further read begins.
const DURATION_MAX: Duration = Duration::from_secs(2);

#[derive(Debug, Default, Serialize)]
pub(crate) struct Matches {
    keys: Vec<Name>,
    /// The number of names that were compared.
    searched: usize,
    /// Where the search continues; `None` if it has reached the end.
    next: Option<Name>,
    notes: Vec<&'static str>,
}

struct Search<'a> {
    client: &'a Client,
    serializable: bool,
    /// In lower case.
    part: String,
    began: Instant,
    reads: usize,
    found: Matches,
}

impl Cluster {
    /// Lists the keys with `prefix` whose name contains `part` in any case, from the key `from` on.
    pub(crate) async fn search(
        &self,
        prefix: &Name,
        from: &Name,
        part: &str,
    ) -> Result<Matches, Problem> {
        let (client, serializable) = self.data().await?;
        let client = client.with_timeout(4 * self.context.command_timeout);
        let wanted = remaining(prefix, from);
        let mut search = Search {
            client: &client,
            serializable,
            part: lowercase(part),
            began: Instant::now(),
            reads: 0,
            found: Matches::default(),
        };
        search.found.notes.extend(serializable.then_some(NO_LEADER));
        match (search.read(wanted.clone()).await, self.user()) {
            (Err(error), Some(user)) if error.is_permission_denied() && search.reads == 0 => {
                search.found.notes.push(ONLY_READABLE);
                for allowed in readable(&client, user, wanted).await? {
                    search.read(allowed).await?;
                }
            }
            (result, _) => result?,
        }
        Ok(search.found)
    }
}

impl Search<'_> {
    /// Adds the matches of a range, until a limit is reached. One read is always allowed, so that every call advances.
    async fn read(&mut self, (mut start, end): Range) -> Result<(), client::Error> {
        while self.found.next.is_none() && is_before(&start, &end) {
            if self.reads == READS_MAX || (self.reads > 0 && self.began.elapsed() > DURATION_MAX) {
                self.found.next = Some(Name(start));
                break;
            }
            let request = RangeRequest {
                key: start,
                range_end: end.clone(),
                limit: READ_KEYS,
                keys_only: true,
                serializable: self.serializable,
                ..RangeRequest::default()
            };
            let page = self.client.range(request).await?;
            self.reads += 1;
            self.found.next =
                page.kvs.iter().find(|kv| !self.add(&kv.key)).map(|kv| Name::of(&kv.key));
            let Some(last) = page.kvs.last().filter(|_| page.more) else { break };
            start = [&last.key[..], &[0]].concat().into();
        }
        Ok(())
    }

    /// Returns false if `key` matches and there is no room for it.
    fn add(&mut self, key: &[u8]) -> bool {
        let shown = name::readable(key);
        // Bytes that cannot be typed are found by the escapes that the page shows for them.
        let name = if self.part.contains('\\') {
            escaped(&shown).into()
        } else {
            String::from_utf8_lossy(&shown)
        };
        if lowercase(&name).contains(&self.part) {
            if self.found.keys.len() == MATCHES_MAX {
                return false;
            }
            self.found.keys.push(Name::of(key));
        }
        self.found.searched += 1;
        true
    }
}

/// Unlike `str::to_lowercase`, treats the last letter of a part like one in the middle of a name.
fn lowercase(text: &str) -> String {
    text.chars().flat_map(char::to_lowercase).collect()
}
