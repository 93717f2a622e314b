//! The parts of the format with a line for each field.

use std::fmt::Display;
use std::io;

use proto::etcdserverpb::ResponseHeader;
use proto::mvccpb::KeyValue;

use super::Output;
use crate::go::quote;

impl Output<'_> {
    /// Writes `"name" : value`.
    pub(super) fn line(&mut self, name: &str, value: impl Display) -> io::Result<()> {
        writeln!(self.out, "\"{name}\" : {value}")
    }

    pub(super) fn text(&mut self, name: &str, value: &str) -> io::Result<()> {
        self.line(name, quote(value.as_bytes()))
    }

    /// Writes a member's or cluster's id.
    pub(super) fn id(&mut self, name: &str, id: u64) -> io::Result<()> {
        if self.printer.is_hex { self.line(name, format!("{id:x}")) } else { self.line(name, id) }
    }

    /// Writes a lease's id.
    pub(super) fn lease(&mut self, name: &str, id: i64) -> io::Result<()> {
        let is_hex = self.printer.is_hex;
        if is_hex { self.line(name, format!("{id:016x}")) } else { self.line(name, id) }
    }

    /// Writes a header; zeros if there is none.
    pub(super) fn header(&mut self, header: Option<ResponseHeader>) -> io::Result<()> {
        let header = header.unwrap_or_default();
        self.id("ClusterID", header.cluster_id)?;
        self.id("MemberID", header.member_id)?;
        if header.revision > 0 {
            self.line("Revision", header.revision)?;
        }
        self.line("RaftTerm", header.raft_term)
    }

    /// Writes a key with its value, in fields whose names begin with `prefix`.
    pub(super) fn record(&mut self, prefix: &str, kv: &KeyValue) -> io::Result<()> {
        let name = |name: &str| format!("{prefix}{name}");
        self.line(&name("Key"), quote(&kv.key))?;
        self.line(&name("CreateRevision"), kv.create_revision)?;
        self.line(&name("ModRevision"), kv.mod_revision)?;
        self.line(&name("Version"), kv.version)?;
        self.line(&name("Value"), quote(&kv.value))?;
        self.lease(&name("Lease"), kv.lease)
    }
}
