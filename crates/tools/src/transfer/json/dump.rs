//! The output of `etcdctl get -w json` and of `consul kv export`: lists of whole keys.

use std::io::{self, BufRead};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use rpc::api::V2_PREFIX;

use super::Reader;
use crate::transfer::at_line;
use crate::transfer::entries::Entry;
use crate::transfer::notes::Note;

const NO_DUMP: &str = "expected an object of names and values, or the output of \
                       `consul kv export` or `etcdctl get -w json`";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    Etcd,
    Consul,
}

/// Returns whether `entries` are the beginning of a response of etcd. `jq -S` puts `count` first.
pub(super) fn is_header(entries: &[Entry]) -> bool {
    let has = |name: &[u8]| entries.iter().any(|entry| *entry.name == *name);
    entries.iter().all(|entry| entry.name.starts_with(b"header/") || &*entry.name == b"count")
        && has(b"header/cluster_id")
        && has(b"header/member_id")
}

impl<R: BufRead> Reader<'_, R> {
    /// Reads what follows the header. A response that lacks keys or values would destroy them.
    pub(super) fn response(&mut self) -> io::Result<()> {
        let mut has_keys = &*self.entries.all[0].name == b"count";
        let mut has_values = false;
        self.entries.all.clear();
        while self.has_next(b'}', false)? {
            match self.name()?.as_str() {
                "kvs" => has_values = self.dump(Origin::Etcd)?,
                "count" => has_keys = self.scalar()? != "0",
                "more" => {
                    if self.scalar()? == "true" {
                        return Err(at_line(self.line, "keys are missing; get without --limit"));
                    }
                }
                _ => return Err(at_line(self.line, NO_DUMP)),
            }
        }
        if has_keys && !has_values {
            let cause = "no key has a value; get without --keys-only and --count-only, or export";
            return Err(at_line(self.line, cause));
        }
        Ok(())
    }

    /// Reads the list of keys, and returns whether any key has a value.
    pub(super) fn dump(&mut self, origin: Origin) -> io::Result<bool> {
        self.entries.has_whole_keys = true;
        self.take(b'[', "a list of keys")?;
        let mut has_values = false;
        let mut is_first = true;
        while self.has_next(b']', std::mem::take(&mut is_first))? {
            has_values |= self.dumped_key(origin)?;
        }
        Ok(has_values)
    }

    fn dumped_key(&mut self, origin: Origin) -> io::Result<bool> {
        let line = self.line;
        if self.next()? != Some(b'{') {
            return Err(at_line(line, NO_DUMP));
        }
        let mut key = None;
        let mut value = Vec::new();
        let mut flags = None;
        let mut has_lease = false;
        let mut is_first = true;
        while self.has_next(b'}', std::mem::take(&mut is_first))? {
            match (self.name()?.as_str(), origin) {
                ("key", Origin::Etcd) => key = Some(self.base64()?),
                ("key", Origin::Consul) => key = Some(self.string()?.into_bytes()),
                ("value", _) => value = self.base64()?,
                ("flags", Origin::Consul) => flags = Some(self.scalar()?),
                ("lease", Origin::Etcd) => has_lease = self.scalar()? != "0",
                ("create_revision" | "mod_revision" | "version", Origin::Etcd)
                | ("namespace" | "partition", Origin::Consul) => drop(self.scalar()?),
                _ => return Err(at_line(self.line, NO_DUMP)),
            }
        }
        // Other lists have keys and values too, and a value such as `info` is valid base64.
        let Some(key) = key.filter(|_| origin == Origin::Etcd || flags.is_some()) else {
            return Err(at_line(line, NO_DUMP));
        };
        if flags.is_some_and(|flags| flags != "0") {
            self.entries.notes.add(Note::ConsulFlags, &key, line);
        }
        if has_lease || key.starts_with(V2_PREFIX) {
            self.entries.notes.add(Note::LeftOut, &key, line);
        } else {
            self.entries.add(&key, &value, line)?;
        }
        Ok(!value.is_empty())
    }

    fn base64(&mut self) -> io::Result<Vec<u8>> {
        let decoded = if self.token()? == Some(b'"') {
            BASE64_STANDARD.decode(self.string()?).ok()
        } else {
            (self.literal()? == "null").then(Vec::new)
        };
        decoded.ok_or_else(|| at_line(self.line, format!("this is no base64; {NO_DUMP}")))
    }
}
