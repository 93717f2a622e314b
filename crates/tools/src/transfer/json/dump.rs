//! The output of `etcdctl get -w json` and of `consul kv export`: lists of whole keys.

use std::io::{self, BufRead};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use rpc::api::V2_PREFIX;

use super::Reader;
use crate::transfer::at_line;
use crate::transfer::entries::Collector;
use crate::transfer::notes::Note;

const NO_DUMP: &str = "this is not the dump that --format names";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::transfer) enum Origin {
    Etcd,
    Consul,
}

pub(in crate::transfer) fn read(
    input: impl BufRead,
    origin: Origin,
    entries: &mut Collector,
) -> io::Result<()> {
    let mut reader = Reader { input, entries, line: 1 };
    match origin {
        Origin::Etcd => reader.response()?,
        Origin::Consul => drop(reader.dump(origin)?),
    }
    reader.end()
}

impl<R: BufRead> Reader<'_, R> {
    /// Reads a response, or only its list of keys. One that lacks keys or values would destroy
    /// them.
    fn response(&mut self) -> io::Result<()> {
        let (mut has_keys, mut has_values) = (false, false);
        if self.token()? == Some(b'[') {
            has_values = self.dump(Origin::Etcd)?;
        } else {
            self.take(b'{', "a response of etcd")?;
            let mut is_first = true;
            while self.has_next(b'}', std::mem::take(&mut is_first))? {
                match self.name()?.as_str() {
                    "header" => self.skip_header()?,
                    "kvs" => has_values = self.dump(Origin::Etcd)?,
                    "count" => has_keys = self.scalar()? != "0",
                    "more" if self.scalar()? == "true" => {
                        return Err(at_line(self.line, "keys are missing; get without --limit"));
                    }
                    "more" => {}
                    _ => return Err(at_line(self.line, NO_DUMP)),
                }
            }
        }
        has_keys |= !self.entries.all.is_empty();
        if has_keys && !has_values {
            let cause = "no key has a value; get without --keys-only and --count-only, or export";
            return Err(at_line(self.line, cause));
        }
        Ok(())
    }

    fn skip_header(&mut self) -> io::Result<()> {
        self.take(b'{', "a header")?;
        let mut is_first = true;
        while self.has_next(b'}', std::mem::take(&mut is_first))? {
            self.name()?;
            self.scalar()?;
        }
        Ok(())
    }

    /// Reads the list of keys, and returns whether any key has a value.
    fn dump(&mut self, origin: Origin) -> io::Result<bool> {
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
        let key = key.ok_or_else(|| at_line(line, NO_DUMP))?;
        if flags.is_some_and(|flags| flags != "0") {
            self.entries.notes.add(Note::ConsulFlags, &key, line);
        }
        if has_lease || key.starts_with(V2_PREFIX) {
            self.entries.notes.add(Note::LeftOut, &key, line);
        } else if !machine::rules::is_rule(&key) {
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
        decoded.ok_or_else(|| at_line(self.line, "this is no base64; check --format"))
    }
}
