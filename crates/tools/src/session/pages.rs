//! Reads a range of keys at one revision, a few megabytes at a time.

use client::{Client, Code, Error};
use prost::Message as _;
use proto::etcdserverpb::RangeRequest;
use proto::mvccpb::KeyValue;

/// Pages grow up to this many keys while they stay below `PAGE_BYTES`. etcd counts the rest of the range for each page.
const PAGE_KEYS_MAX: i64 = 4096;
const PAGE_BYTES: usize = 2 << 20;

#[derive(Debug)]
pub struct Pages {
    /// The keys that are left. Revision 0 becomes that of the first page.
    pub rest: RangeRequest,
    /// The number of all keys, after the first page.
    pub count: u64,
    has_more: bool,
}

impl Pages {
    pub fn new(keys: RangeRequest) -> Self {
        Self { rest: RangeRequest { limit: 16, ..keys }, count: 0, has_more: true }
    }

    /// Returns `None` after the last page.
    pub async fn next(&mut self, client: &Client) -> Result<Option<Vec<KeyValue>>, Error> {
        if !self.has_more {
            return Ok(None);
        }
        let rest = &mut self.rest;
        let page = loop {
            match client.range(rest.clone()).await {
                // Large values have followed small ones.
                Err(error) if error.code() == Some(Code::ResourceExhausted) && rest.limit > 1 => {
                    rest.limit = (rest.limit / 64).max(1);
                }
                page => break page?,
            }
        };
        if rest.revision == 0 {
            rest.revision = page.header.unwrap_or_default().revision;
        }
        let limit = if page.encoded_len() < PAGE_BYTES { rest.limit * 2 } else { rest.limit / 2 };
        rest.limit = limit.clamp(1, PAGE_KEYS_MAX);
        if let Some(last) = page.kvs.last() {
            rest.key = [&last.key[..], &[0]].concat().into();
        }
        self.count = self.count.max(page.count.unsigned_abs());
        self.has_more = page.more;
        Ok(Some(page.kvs))
    }
}
