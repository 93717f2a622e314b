//! The rights of watchers, which are checked again whenever users or roles have changed. In etcd a watcher continues.

use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use machine::AuthStatus;
use machine::watch::{Answer, Delivered, Refused, StreamId};
use proto::etcdserverpb::WatchCreateRequest;
use rpc::api::errors;
use rpc::api::status::Status;

use super::{Watches, pump};
use crate::admission::access::Subscriber;
use crate::admission::{Permit, reserved};
use crate::auth::v2::store::Version;
use crate::context::Context;

/// What the watchers of clients read, and for whom.
#[derive(Debug, Default)]
pub(super) struct Rights {
    /// The watchers of each stream that were created while authentication was enabled.
    streams: BTreeMap<StreamId, BTreeMap<i64, Reader>>,
    /// The state for which all watchers were checked.
    checked: AuthStatus,
}

#[derive(Debug)]
struct Reader {
    subscriber: Subscriber,
    key: Bytes,
    range_end: Bytes,
}

impl Rights {
    /// Adds the stream of a client. Other streams belong to the member itself.
    pub(super) fn open(&mut self, stream: StreamId) {
        self.streams.insert(stream, BTreeMap::new());
    }

    pub(super) fn remove(&mut self, stream: StreamId) {
        self.streams.remove(&stream);
    }

    pub(super) fn cancel(&mut self, stream: StreamId, watcher: i64) {
        if let Some(readers) = self.streams.get_mut(&stream) {
            readers.remove(&watcher);
        }
    }

    /// Adds a watcher, if it was created, and if it has a user.
    pub(super) fn add(
        &mut self,
        stream: StreamId,
        watcher: Option<i64>,
        subscriber: Option<Subscriber>,
        create: WatchCreateRequest,
    ) {
        if let (Some(watcher), Some(subscriber)) = (watcher, subscriber)
            && let Some(readers) = self.streams.get_mut(&stream)
        {
            let WatchCreateRequest { key, range_end, .. } = create;
            readers.insert(watcher, Reader { subscriber, key: first_key(key), range_end });
        }
    }
}

/// Checks whether a caller may create a watcher; returns its user if authentication is enabled. The range is checked as it is
/// requested, where the end `"\0"` stands for all keys from the first one on. A negative revision is refused first, by the hub.
pub(super) fn check(
    context: &Context,
    permit: &Permit<'_>,
    create: &WatchCreateRequest,
) -> Result<Option<Subscriber>, Refused> {
    if create.start_revision < 0 || !context.reader().auth().is_enabled() {
        return Ok(None);
    }
    let checked = Subscriber::new(context, permit).and_then(|subscriber| {
        subscriber.check(context, &first_key(create.key.clone()), &create.range_end)?;
        Ok(Some(subscriber))
    });
    checked.map_err(|status| Refused::Denied(status.to_string().into()))
}

/// An empty key stands for the first one.
fn first_key(key: Bytes) -> Bytes {
    if key.is_empty() { Bytes::from_static(b"\0") } else { key }
}

/// Cancels the watchers of users who may not read their range any more, if users or roles have changed.
pub(crate) fn recheck(context: &Rc<Context>) {
    let status = context.reader().auth().status();
    {
        let mut watches = context.watches.borrow_mut();
        let Watches { hub, reader, rights, .. } = &mut *watches;
        if std::mem::replace(&mut rights.checked, status) == status || !status.is_enabled {
            return;
        }
        for (stream, readers) in &mut rights.streams {
            let active = hub.active(*stream);
            readers.retain(|watcher, _| active.binary_search(watcher).is_ok());
            for watcher in active {
                if let Err(lost) = still_permitted(context, readers.get(&watcher)) {
                    hub.revoke(*stream, watcher, lost.to_string(), reader);
                    readers.remove(&watcher);
                }
            }
        }
    }
    pump(context);
}

/// A watcher without a user was created while authentication was disabled.
fn still_permitted(context: &Context, reader: Option<&Reader>) -> Result<(), Status> {
    let Reader { subscriber, key, range_end } = reader.ok_or(errors::USER_EMPTY)?;
    subscriber.check(context, key, range_end)
}

/// Whether the keys of the v2 API are hidden from the client of a stream, and for which users of both APIs that was checked.
/// Checking each event would hash and log an outdated password each time.
#[derive(Debug, Default)]
pub(super) struct V2Sight(Option<Box<((AuthStatus, Version), bool)>>);

impl V2Sight {
    /// Leaves out the events of the v2 API if the client may not see them now.
    pub(super) async fn filter(
        &mut self,
        context: &Context,
        permit: &Permit<'_>,
        answer: Answer,
    ) -> Result<Option<Answer>, Status> {
        let users = (context.reader().auth().status(), Version::current(context));
        let is_hidden = match self.0.as_deref() {
            Some((checked, is_hidden)) if *checked == users => *is_hidden,
            _ => self.0.insert(Box::new((users, reserved::is_hidden(context, permit).await?))).1,
        };
        Ok(if is_hidden { answer.without(is_of_v2) } else { Some(answer) })
    }
}

pub(super) fn is_of_v2(event: &Delivered) -> bool {
    event.key().starts_with(reserved::RESERVED)
}
