//! The responses of the Lease service.

use std::io;

use prost::Message as _;
use proto::etcdserverpb::{
    LeaseGrantResponse, LeaseKeepAliveResponse, LeaseLeasesResponse, LeaseRevokeResponse,
    LeaseTimeToLiveResponse,
};
use serde_json::{Value, json};

use super::json::{base64, flat_header, headed, list};
use super::{Answer, Output};
use crate::go::quote;

impl Answer for LeaseGrantResponse {
    fn simple(&self, to: &mut Output<'_>) -> io::Result<()> {
        writeln!(to.out, "lease {:016x} granted with TTL({}s)", self.id, self.ttl)
    }

    fn fields(&self, to: &mut Output<'_>) -> io::Result<()> {
        to.header(self.header)?;
        to.lease("ID", self.id)?;
        to.line("TTL", self.ttl)
    }

    fn json(&self, _is_hex: bool) -> Value {
        let lease = flat_header(self.header).always("ID", self.id).always("TTL", self.ttl);
        lease.always("Error", self.error.as_str()).value()
    }

    fn protobuf(&self) -> io::Result<Vec<u8>> {
        Ok(self.header.unwrap_or_default().encode_to_vec())
    }
}

/// A lease that was revoked, by its ID.
#[derive(Debug)]
pub struct Revoked(pub i64, pub LeaseRevokeResponse);

impl Answer for Revoked {
    fn simple(&self, to: &mut Output<'_>) -> io::Result<()> {
        writeln!(to.out, "lease {:016x} revoked", self.0)
    }

    fn fields(&self, to: &mut Output<'_>) -> io::Result<()> {
        to.header(self.1.header)
    }

    fn json(&self, _is_hex: bool) -> Value {
        headed(self.1.header).value()
    }

    fn protobuf(&self) -> io::Result<Vec<u8>> {
        let name = "clientv3.LeaseRevokeResponse";
        let text = format!("marshal unsupported for type *{name} ({:?})", self.1);
        Err(io::Error::new(io::ErrorKind::Unsupported, text))
    }
}

impl Answer for LeaseKeepAliveResponse {
    fn simple(&self, to: &mut Output<'_>) -> io::Result<()> {
        writeln!(to.out, "lease {:016x} keepalived with TTL({})", self.id, self.ttl)
    }

    fn fields(&self, to: &mut Output<'_>) -> io::Result<()> {
        to.header(self.header)?;
        to.lease("ID", self.id)?;
        to.line("TTL", self.ttl)
    }

    fn json(&self, _is_hex: bool) -> Value {
        flat_header(self.header).always("ID", self.id).always("TTL", self.ttl).value()
    }

    fn protobuf(&self) -> io::Result<Vec<u8>> {
        Ok(self.header.unwrap_or_default().encode_to_vec())
    }
}

/// A lease's TTL, and whether its keys were requested.
#[derive(Debug)]
pub struct TimeToLive(pub LeaseTimeToLiveResponse, pub bool);

impl Answer for TimeToLive {
    fn simple(&self, to: &mut Output<'_>) -> io::Result<()> {
        let Self(LeaseTimeToLiveResponse { id, ttl, granted_ttl, keys, .. }, has_keys) = self;
        if *granted_ttl == 0 && *ttl == -1 {
            return writeln!(to.out, "lease {id:016x} already expired");
        }
        write!(to.out, "lease {id:016x} granted with TTL({granted_ttl}s), remaining({ttl}s)")?;
        if *has_keys {
            to.out.write_all(b", attached keys([")?;
            to.out.write_all(&keys.join(&b' '))?;
            to.out.write_all(b"])")?;
        }
        writeln!(to.out)
    }

    fn fields(&self, to: &mut Output<'_>) -> io::Result<()> {
        to.header(self.0.header)?;
        to.lease("ID", self.0.id)?;
        to.line("TTL", self.0.ttl)?;
        to.line("GrantedTTL", self.0.granted_ttl)?;
        self.0.keys.iter().try_for_each(|key| to.line("Key", quote(key)))
    }

    fn json(&self, _is_hex: bool) -> Value {
        flat_header(self.0.header)
            .always("id", self.0.id)
            .always("ttl", self.0.ttl)
            .always("granted-ttl", self.0.granted_ttl)
            .always("keys", list(self.0.keys.iter().map(|key| base64(key).into())))
            .value()
    }

    fn protobuf(&self) -> io::Result<Vec<u8>> {
        Ok(self.0.header.unwrap_or_default().encode_to_vec())
    }
}

impl Answer for LeaseLeasesResponse {
    fn simple(&self, to: &mut Output<'_>) -> io::Result<()> {
        writeln!(to.out, "found {} leases", self.leases.len())?;
        self.leases.iter().try_for_each(|lease| writeln!(to.out, "{:016x}", lease.id))
    }

    fn fields(&self, to: &mut Output<'_>) -> io::Result<()> {
        to.header(self.header)?;
        self.leases.iter().try_for_each(|lease| to.lease("ID", lease.id))
    }

    fn json(&self, _is_hex: bool) -> Value {
        let leases: Vec<Value> = self.leases.iter().map(|lease| json!({"id": lease.id})).collect();
        flat_header(self.header).always("leases", leases).value()
    }

    fn protobuf(&self) -> io::Result<Vec<u8>> {
        Ok(self.header.unwrap_or_default().encode_to_vec())
    }
}
