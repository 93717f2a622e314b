//! `txn`: reads comparisons and operations, one per line, and runs them as one transaction.

use std::ffi::OsString;
use std::io::BufRead;
use std::os::unix::ffi::OsStringExt as _;

use bytes::Bytes;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request as Operation;
use proto::etcdserverpb::{Compare, RequestOp, TxnRequest};
use tools::command::{Command, Flag, Invocation, Request, understand};
use tools::exit::{Failure, INVALID_INPUT};
use tools::go;
use tools::session::context::Context;
use tools::session::print;

use super::{KEY_VALUE, del, get, put, words};

const INTERACTIVE: Flag =
    Flag::switch("interactive", "Input transaction in interactive mode").short('i');

/// The command.
pub(super) const TXN: Command = Command {
    usage: "txn [options]",
    short: "Txn processes all the requests in one transaction",
    long: Some(
        r#"Txn reads multiple etcd requests from standard input and applies them as a single atomic transaction.

A transaction consists of three components:
1) a list of conditions,
2) a list of requests to apply if all the conditions are true,
3) a list of requests to apply if any condition is false.

Example interactive stdin usage:

---
etcdctl txn -i
# compares:
mod("key1") > "0"

# success requests (get, put, delete):
put key1 "overwrote-key1"

# failure requests (get, put, delete):
put key1 "created-key1"
put key2 "some extra key"
---

Refer to https://github.com/etcd-io/etcd/blob/main/etcdctl/README.md#txn-options."#,
    ),
    group: KEY_VALUE,
    flags: &[INTERACTIVE],
    run: Some(|invocation| Box::pin(run(invocation))),
    ..Command::NONE
};

/// Far above what a member accepts: `--max-txn-ops` is 128.
const BLOCK_LINES_MAX: usize = 1_000_000;

/// The supported operations.
static OPERATIONS: Command = Command { children: &[del::DEL, get::GET, put::PUT], ..Command::NONE };

async fn run(invocation: Invocation) -> Result<(), Failure> {
    if !invocation.arguments.is_empty() {
        return Err(Failure::bad_arguments("txn command does not accept argument"));
    }
    let context = Context::new(&invocation)?;
    let client = context.client().await?;
    let is_interactive = invocation.values.bool(&INTERACTIVE);
    let request = read(&mut tools::session::input::stdin(), is_interactive).await?;
    let answer = context.with_given_timeout(client).txn(request).await?;
    context.show(&answer)
}

/// Reads three blocks, each of which ends with an empty line.
async fn read(input: &mut impl BufRead, is_interactive: bool) -> Result<TxnRequest, Failure> {
    let prompt = |text: &str| if is_interactive { print(text) } else { Ok(()) };
    prompt("compares:\n")?;
    let mut compare = Vec::new();
    while let Some(line) = block_line(input, compare.len())? {
        compare.push(comparison(&line)?);
    }
    prompt("success requests (get, put, del):\n")?;
    let success = operations(input).await?;
    prompt("failure requests (get, put, del):\n")?;
    let failure = operations(input).await?;
    Ok(TxnRequest { compare, success, failure })
}

async fn operations(input: &mut impl BufRead) -> Result<Vec<RequestOp>, Failure> {
    let mut operations = Vec::new();
    while let Some(line) = block_line(input, operations.len())? {
        operations.push(RequestOp { request: Some(operation(&line).await?) });
    }
    Ok(operations)
}

/// Returns the line of a block that follows `earlier` ones, or `None` at its end.
fn block_line(input: &mut impl BufRead, earlier: usize) -> Result<Option<Vec<u8>>, Failure> {
    if earlier > BLOCK_LINES_MAX {
        let cause = format!("a block has more than {BLOCK_LINES_MAX} lines; split the transaction");
        return Err(Failure::new(INVALID_INPUT, cause));
    }
    let mut line = Vec::new();
    input.read_until(b'\n', &mut line).map_err(|error| Failure::new(INVALID_INPUT, error))?;
    if line.last() != Some(&b'\n') {
        return Err(Failure::new(INVALID_INPUT, "EOF"));
    }
    let line =
        str::from_utf8(&line).map_or_else(|_| line.trim_ascii(), |text| text.trim().as_bytes());
    Ok(if line.is_empty() { None } else { Some(line.to_vec()) })
}

async fn operation(line: impl AsRef<[u8]>) -> Result<Operation, Failure> {
    let words = words::split(line.as_ref())?;
    let line = String::from_utf8_lossy(line.as_ref());
    if words.len() < 2 {
        let text = format!("invalid txn compare request: {line}");
        return Err(Failure::new(INVALID_INPUT, text));
    }
    let words: Vec<OsString> = words.into_iter().map(OsString::from_vec).collect();
    let Ok(Request::Run(_, invocation)) = understand(&OPERATIONS, &words) else {
        return Err(Failure::new(INVALID_INPUT, format!("invalid txn request: {line}")));
    };
    Ok(match invocation.path.command().name() {
        "get" => Operation::RequestRange(get::request(&invocation)?),
        "put" => Operation::RequestPut(put::request(&invocation, || Ok(Bytes::new()))?),
        _ => Operation::RequestDeleteRange(del::request(&invocation).await?),
    })
}

/// Parses `target("key") op "value"`.
fn comparison(line: impl AsRef<[u8]>) -> Result<Compare, Failure> {
    let (bytes, line) = (line.as_ref(), String::from_utf8_lossy(line.as_ref()));
    let wrong = |what: String| Failure::new(INVALID_INPUT, what);
    let Some(parenthesis) = bytes.iter().position(|byte| *byte == b'(') else {
        return Err(wrong(format!("malformed comparison: {line}")));
    };
    let (target, rest) =
        (&*String::from_utf8_lossy(&bytes[..parenthesis]), &bytes[parenthesis + 1..]);
    let parts = Parts::read(rest);
    let Some((key, operator, value)) = parts.all() else {
        let shown = parts.shown(target);
        return Err(wrong(format!("malformed comparison: {line}; got {shown}")));
    };
    let invalid = || wrong(format!("invalid txn compare request: {line}"));
    let number = || {
        let text = std::str::from_utf8(value).map_err(|_not_text| invalid())?;
        go::parse_int(text).map_err(|_not_a_number| invalid())
    };
    let (target, union) = match target {
        "ver" | "version" => (CompareTarget::Version, TargetUnion::Version(number()?)),
        "c" | "create" => (CompareTarget::Create, TargetUnion::CreateRevision(number()?)),
        "m" | "mod" => (CompareTarget::Mod, TargetUnion::ModRevision(number()?)),
        "val" | "value" => {
            (CompareTarget::Value, TargetUnion::Value(Bytes::copy_from_slice(value)))
        }
        "lease" => (CompareTarget::Lease, TargetUnion::Lease(lease_id(value).ok_or_else(invalid)?)),
        other => {
            return Err(wrong(format!("malformed comparison: {line} (unknown target {other})")));
        }
    };
    let result = match operator {
        "=" => CompareResult::Equal,
        "!=" => CompareResult::NotEqual,
        ">" => CompareResult::Greater,
        "<" => CompareResult::Less,
        _ => return Err(invalid()),
    };
    Ok(Compare {
        result: result.into(),
        target: target.into(),
        key: Bytes::copy_from_slice(key),
        range_end: Bytes::new(),
        target_union: Some(union),
    })
}

/// Parses a lease ID. It is hexadecimal if it has the 16 digits that `lease grant` prints, or a letter; else it is decimal, as in
/// JSON.
fn lease_id(value: &[u8]) -> Option<i64> {
    let text = str::from_utf8(value).ok()?;
    go::parse_int(text).ok().filter(|_| text.len() != 16).or_else(|| go::parse_hex(text).ok())
}

/// The text after the parenthesis of a comparison, as far as it could be parsed.
#[derive(Debug, Default)]
struct Parts {
    key: Option<Vec<u8>>,
    operator: Option<String>,
    value: Option<Vec<u8>>,
}

impl Parts {
    /// Parses `"key") op "value"` and ignores the rest.
    fn read(text: &[u8]) -> Self {
        let mut parts = Self::default();
        let Some((key, rest)) = go::unquote(text.trim_ascii_start()) else { return parts };
        parts.key = Some(key);
        let [b')', b' ' | b'\t', rest @ ..] = rest else { return parts };
        let rest = rest.trim_ascii_start();
        let end = rest.iter().position(u8::is_ascii_whitespace).unwrap_or(rest.len());
        let (operator, rest) = rest.split_at(end);
        if !operator.is_empty() {
            parts.operator = Some(String::from_utf8_lossy(operator).into_owned());
            parts.value = go::unquote(rest.trim_ascii_start()).map(|(value, _)| value);
        }
        parts
    }

    fn all(&self) -> Option<(&[u8], &str, &[u8])> {
        Some((self.key.as_deref()?, self.operator.as_deref()?, self.value.as_deref()?))
    }

    fn shown(&self, target: &str) -> String {
        let key = go::quote(self.key.as_deref().unwrap_or_default());
        let value = go::quote(self.value.as_deref().unwrap_or_default());
        format!("{target}({key}) {} {value}", self.operator.as_deref().unwrap_or_default())
    }
}

#[cfg(test)]
mod tests;
