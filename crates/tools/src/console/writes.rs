//! Changes of single keys. The page gets a difference first, and the write happens only if the key is still as it was then.

use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};
use serde::{Deserialize, Serialize};

use super::Console;
use crate::go::quote;
use crate::inspect::Problem;
use crate::inspect::name::{Name, Revision};
use crate::inspect::syntax::{self, Warning};
use crate::inspect::value::Difference;
use crate::session::print;
use crate::wording::time;

#[derive(Deserialize)]
pub(super) struct Write {
    key: Name,
    action: Action,
    /// The key's revision in the difference that the user has confirmed. Without it nothing is written.
    confirmed: Option<Revision>,
    /// The revision whose text was edited; 0 for a new key.
    #[serde(default)]
    since: Revision,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Action {
    Put(String),
    Delete,
    /// The value does not pass the browser, so this works for any.
    Restore(Revision),
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Outcome {
    is_written: bool,
    /// The key's revision; 0 if it does not exist.
    current: Revision,
    difference: Difference,
    /// It does not prevent the write.
    warning: Option<Warning>,
}

impl Console {
    pub(super) async fn write(
        &self,
        Write { key, action, confirmed, since }: Write,
    ) -> Result<Outcome, Problem> {
        let is_typed = matches!(action, Action::Put(_));
        // An edit must not bring back a key without the lease that it had.
        let is_edit = is_typed && since.0 != 0;
        let new = match action {
            Action::Put(text) => Some((text.into(), 0)),
            Action::Delete => None,
            Action::Restore(Revision(revision)) => {
                let old = self.cluster.version(&key, revision).await??;
                let old = old
                    .ok_or_else(|| Problem("the key did not exist at that revision".to_owned()))?;
                Some((old.value, old.lease))
            }
        };
        let needs_key = is_edit || new.is_none();
        let is_written = match confirmed.filter(|expected| !needs_key || expected.0 != 0) {
            Some(Revision(expected)) => {
                self.write_if_unchanged(&key, new.clone(), expected).await?
            }
            None => false,
        };
        if is_written {
            return Ok(Outcome {
                is_written,
                current: Revision::default(),
                difference: Difference::default(),
                warning: None,
            });
        }
        let now = self.cluster.version(&key, 0).await??;
        if needs_key && now.is_none() {
            return Err(Problem(
                "the key was deleted meanwhile, or its lease has expired; nothing was written"
                    .to_owned(),
            ));
        }
        let difference = self.secrets.difference(
            &key,
            now.as_ref().map(|now| &now.value[..]),
            new.as_ref().map(|(value, _)| &value[..]),
        );
        let old = now.as_ref().map_or_default(|now| &now.value[..]);
        let warning =
            new.filter(|_| is_typed).and_then(|(new, _)| syntax::warning(&key.0, old, &new));
        Ok(Outcome {
            is_written,
            current: Revision(now.map_or(0, |now| now.mod_revision)),
            difference,
            warning,
        })
    }

    /// A key that exists keeps its lease. One that is brought back gets the lease that it had.
    async fn write_if_unchanged(
        &self,
        Name(key): &Name,
        new: Option<(bytes::Bytes, i64)>,
        expected: i64,
    ) -> Result<bool, Problem> {
        let exists = expected != 0;
        let (verb, request) = match new {
            Some((value, lease)) => (
                "put",
                Request::RequestPut(PutRequest {
                    key: key.clone(),
                    value,
                    lease: if exists { 0 } else { lease },
                    ignore_lease: exists,
                    ..PutRequest::default()
                }),
            ),
            None => (
                "delete",
                Request::RequestDeleteRange(DeleteRangeRequest {
                    key: key.clone(),
                    ..DeleteRangeRequest::default()
                }),
            ),
        };
        let compare = Compare {
            result: CompareResult::Equal.into(),
            target: CompareTarget::Mod.into(),
            key: key.clone(),
            target_union: Some(TargetUnion::ModRevision(expected)),
            ..Compare::default()
        };
        let txn = TxnRequest {
            compare: vec![compare],
            success: vec![RequestOp { request: Some(request) }],
            failure: Vec::new(),
        };
        let client =
            self.cluster.data().await?.0.with_timeout(self.cluster.context.command_timeout);
        let key = quote(key);
        // A task, so that the line is printed even if the browser goes away.
        let written = tokio::task::spawn_local(async move {
            let response = client.txn(txn).await.map_err(|error| {
                if error.is_lease_not_found() {
                    return Problem(
                        "not written, because its lease has ended; let its client write it again"
                            .to_owned(),
                    );
                }
                error.into()
            });
            let result = match &response {
                Ok(response) if response.succeeded => {
                    format!("revision {}", response.header.unwrap_or_default().revision)
                }
                Ok(_) => "not written, because the key has changed".to_owned(),
                Err(Problem(why)) => why.clone(),
            };
            // The write has happened whether or not the terminal is there.
            drop(print(&format!(
                "{}  {verb} {key}: {result}\n",
                time(jiff::Timestamp::now().as_millisecond())
            )));
            response
        });
        Ok(written.await.expect("it is not aborted")?.succeeded)
    }
}
