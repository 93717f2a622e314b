//! The responses of the KV and Watch services.

use std::io;

use prost::Message as _;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{
    DeleteRangeResponse, PutResponse, RangeResponse, ResponseOp, TxnResponse, WatchResponse,
};
use proto::mvccpb::{Event, KeyValue};
use serde_json::{Value, json};

use super::json::{Object, base64, headed, header, list};
use super::{Answer, Output};

/// Writes a key and its value, each on a line.
fn plain(to: &mut Output<'_>, kv: &KeyValue) -> io::Result<()> {
    if !to.printer.values_only {
        bytes(to, &kv.key)?;
    }
    bytes(to, &kv.value)
}

fn bytes(to: &mut Output<'_>, bytes: &[u8]) -> io::Result<()> {
    if to.printer.is_hex {
        bytes.iter().try_for_each(|byte| write!(to.out, "\\x{byte:02x}"))?;
    } else {
        to.out.write_all(bytes)?;
    }
    to.out.write_all(b"\n")
}

fn record(kv: &KeyValue) -> Value {
    Object::default()
        .with("key", base64(&kv.key))
        .with("create_revision", kv.create_revision)
        .with("mod_revision", kv.mod_revision)
        .with("version", kv.version)
        .with("value", base64(&kv.value))
        .with("lease", kv.lease)
        .value()
}

impl Answer for RangeResponse {
    fn simple(&self, to: &mut Output<'_>) -> io::Result<()> {
        self.kvs.iter().try_for_each(|kv| plain(to, kv))
    }

    fn fields(&self, to: &mut Output<'_>) -> io::Result<()> {
        to.header(self.header)?;
        self.kvs.iter().try_for_each(|kv| to.record("", kv))?;
        to.line("More", self.more)?;
        to.line("Count", self.count)
    }

    fn json(&self, _is_hex: bool) -> Value {
        headed(self.header)
            .with("kvs", list(self.kvs.iter().map(record)))
            .with("more", self.more)
            .with("count", self.count)
            .value()
    }

    fn protobuf(&self) -> io::Result<Vec<u8>> {
        Ok(self.encode_to_vec())
    }
}

impl Answer for PutResponse {
    fn simple(&self, to: &mut Output<'_>) -> io::Result<()> {
        writeln!(to.out, "OK")?;
        self.prev_kv.iter().try_for_each(|kv| plain(to, kv))
    }

    fn fields(&self, to: &mut Output<'_>) -> io::Result<()> {
        to.header(self.header)?;
        self.prev_kv.iter().try_for_each(|kv| to.record("Prev", kv))
    }

    fn json(&self, _is_hex: bool) -> Value {
        headed(self.header).with("prev_kv", self.prev_kv.as_ref().map(record)).value()
    }

    fn protobuf(&self) -> io::Result<Vec<u8>> {
        Ok(self.encode_to_vec())
    }
}

impl Answer for DeleteRangeResponse {
    fn simple(&self, to: &mut Output<'_>) -> io::Result<()> {
        writeln!(to.out, "{}", self.deleted)?;
        self.prev_kvs.iter().try_for_each(|kv| plain(to, kv))
    }

    fn fields(&self, to: &mut Output<'_>) -> io::Result<()> {
        to.header(self.header)?;
        to.line("Deleted", self.deleted)?;
        self.prev_kvs.iter().try_for_each(|kv| to.record("Prev", kv))
    }

    fn json(&self, _is_hex: bool) -> Value {
        headed(self.header)
            .with("deleted", self.deleted)
            .with("prev_kvs", list(self.prev_kvs.iter().map(record)))
            .value()
    }

    fn protobuf(&self) -> io::Result<Vec<u8>> {
        Ok(self.encode_to_vec())
    }
}

impl Answer for TxnResponse {
    fn simple(&self, to: &mut Output<'_>) -> io::Result<()> {
        writeln!(to.out, "{}", if self.succeeded { "SUCCESS" } else { "FAILURE" })?;
        for answer in &self.responses {
            writeln!(to.out)?;
            match &answer.response {
                Some(Response::ResponseRange(answer)) => answer.simple(to)?,
                Some(Response::ResponsePut(answer)) => answer.simple(to)?,
                Some(Response::ResponseDeleteRange(answer)) => answer.simple(to)?,
                Some(Response::ResponseTxn(answer)) => {
                    writeln!(to.out, "unexpected response {answer:?}")?;
                }
                None => writeln!(to.out, "unexpected response")?,
            }
        }
        Ok(())
    }

    fn fields(&self, to: &mut Output<'_>) -> io::Result<()> {
        to.header(self.header)?;
        to.line("Succeeded", self.succeeded)?;
        for answer in &self.responses {
            match &answer.response {
                Some(Response::ResponseRange(answer)) => answer.fields(to)?,
                Some(Response::ResponsePut(answer)) => answer.fields(to)?,
                Some(Response::ResponseDeleteRange(answer)) => answer.fields(to)?,
                other @ (Some(Response::ResponseTxn(_)) | None) => {
                    to.text("Unknown", &format!("{other:?}"))?;
                }
            }
        }
        Ok(())
    }

    fn json(&self, is_hex: bool) -> Value {
        let response = |answer: &ResponseOp| {
            let response = match &answer.response {
                Some(Response::ResponseRange(answer)) => {
                    json!({"response_range": answer.json(is_hex)})
                }
                Some(Response::ResponsePut(answer)) => json!({"response_put": answer.json(is_hex)}),
                Some(Response::ResponseDeleteRange(answer)) => {
                    json!({"response_delete_range": answer.json(is_hex)})
                }
                Some(Response::ResponseTxn(answer)) => json!({"response_txn": answer.json(is_hex)}),
                None => json!({}),
            };
            json!({"Response": response})
        };
        headed(self.header)
            .with("succeeded", self.succeeded)
            .with("responses", list(self.responses.iter().map(response)))
            .value()
    }

    fn protobuf(&self) -> io::Result<Vec<u8>> {
        Ok(self.encode_to_vec())
    }
}

impl Answer for WatchResponse {
    fn simple(&self, to: &mut Output<'_>) -> io::Result<()> {
        for event in &self.events {
            writeln!(to.out, "{}", event.r#type().as_str_name())?;
            event.prev_kv.iter().chain(&event.kv).try_for_each(|kv| plain(to, kv))?;
        }
        Ok(())
    }

    fn fields(&self, to: &mut Output<'_>) -> io::Result<()> {
        to.header(self.header)?;
        for event in &self.events {
            to.line("Type", event.r#type().as_str_name())?;
            event.prev_kv.iter().try_for_each(|kv| to.record("Prev", kv))?;
            event.kv.iter().try_for_each(|kv| to.record("", kv))?;
        }
        Ok(())
    }

    fn json(&self, _is_hex: bool) -> Value {
        let event = |event: &Event| {
            Object::default()
                .with("type", event.r#type)
                .with("kv", event.kv.as_ref().map(record))
                .with("prev_kv", event.prev_kv.as_ref().map(record))
                .value()
        };
        json!({
            "Header": header(self.header),
            "Events": list(self.events.iter().map(event)),
            "CompactRevision": self.compact_revision,
            "Canceled": self.canceled,
            "Created": self.created,
            "CancelReason": self.cancel_reason,
        })
    }

    fn protobuf(&self) -> io::Result<Vec<u8>> {
        let (watch_id, cancel_reason, fragment) = (0, String::new(), false);
        Ok(Self { watch_id, cancel_reason, fragment, ..self.clone() }.encode_to_vec())
    }
}
