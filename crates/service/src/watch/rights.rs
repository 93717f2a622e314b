//! The permissions of watchers, which are checked again whenever users or roles have changed.
//!
//! A watcher without the permission is paused. If the permission is lost for good, the whole stream
//! ends with `Unavailable`: the client logs in and creates its watchers again, and the member
//! refuses the forbidden ones as etcd does. The member never cancels one watcher instead, because
//! Go's client would close its channel without an error, and Python's would not notice.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use machine::AuthStatus;
use machine::watch::{Delivered, Refused, StreamId};
use proto::etcdserverpb::WatchCreateRequest;
use rpc::api::status::Status;

use super::{State, Watches, pump};
use crate::admission::subscriber::{Permission, Subscriber};
use crate::admission::{Permit, reserved};
use crate::context::Context;
use crate::v2_users::store::Version;

/// What the watchers of clients read, and for whom.
#[derive(Debug, Default)]
pub(super) struct Rights {
    /// The watchers that have a user. Boxed, because most streams fill one slot of a map's node.
    streams: BTreeMap<StreamId, BTreeMap<i64, Box<Subscriber>>>,
    /// The streams that have to end.
    lost: BTreeSet<StreamId>,
    /// The state for which all watchers were checked.
    checked: AuthStatus,
    checked_rules: i64,
    has_suspended: bool,
}

impl Rights {
    /// Adds the stream of a client. Other streams belong to the member itself.
    pub(super) fn open(&mut self, stream: StreamId) {
        self.streams.insert(stream, BTreeMap::new());
    }

    pub(super) fn remove(&mut self, stream: StreamId) {
        self.streams.remove(&stream);
        self.lost.remove(&stream);
    }

    pub(super) fn is_lost(&self, stream: StreamId) -> bool {
        self.lost.contains(&stream)
    }

    pub(super) fn cancel(&mut self, stream: StreamId, watcher: i64) {
        if let Some(subscribers) = self.streams.get_mut(&stream) {
            subscribers.remove(&watcher);
        }
    }

    /// Adds a watcher, if it was created, and if it has a user.
    pub(super) fn add(&mut self, stream: StreamId, watcher: Option<i64>, user: Option<Subscriber>) {
        if let (Some(watcher), Some(user)) = (watcher, user)
            && let Some(subscribers) = self.streams.get_mut(&stream)
        {
            subscribers.insert(watcher, Box::new(user));
        }
    }
}

/// Checks whether a caller may create a watcher, and returns its user if it has one. The range is
/// checked as it is requested, where the end `"\0"` stands for all keys from the first one on. A
/// negative revision is refused first, by the hub.
pub(super) fn check(
    context: &Context,
    permit: &Permit<'_>,
    create: &WatchCreateRequest,
) -> Result<Option<Subscriber>, Refused> {
    if create.start_revision < 0 {
        return Ok(None);
    }
    // An empty key stands for the first one.
    let key: &[u8] = if create.key.is_empty() { b"\0" } else { &create.key };
    let denied = |status: Status| Refused::Denied(status.to_string().into());
    let subscriber = Subscriber::new(context, permit, key, &create.range_end).map_err(denied)?;
    subscriber.check(context).map_err(denied)?;
    Ok((!subscriber.is_anonymous()).then_some(subscriber))
}

/// Ends a stream like one that has lost a permission, so that its watchers learn where to resume.
pub(super) fn end(watches: &Watches, stream: StreamId) {
    let State { hub, rights, reader, .. } = &mut *watches.state.borrow_mut();
    hub.prepare_end(stream, reader);
    rights.lost.insert(stream);
}

/// Checks all watchers if users, roles or rules have changed.
pub(super) fn recheck(watches: &Rc<Watches>) {
    let (state, reader) = (watches.state.borrow(), watches.context.reader());
    let is_current = state.rights.checked == reader.auth().status()
        && state.rights.checked_rules == reader.rules_version();
    drop(state);
    if !is_current {
        check_all(watches);
    }
}

/// Like [`recheck`], and also ends the streams whose watchers have been paused for too long.
pub(crate) fn recheck_paused(watches: &Rc<Watches>) {
    if watches.state.borrow().rights.has_suspended {
        check_all(watches);
    } else {
        recheck(watches);
    }
}

fn check_all(watches: &Rc<Watches>) {
    let context = &watches.context;
    let mut state = watches.state.borrow_mut();
    let State { hub, rights, ready, reader, .. } = &mut *state;
    rights.checked = context.reader().auth().status();
    rights.checked_rules = context.reader().rules_version();
    rights.has_suspended = false;
    for (&stream, subscribers) in &mut rights.streams {
        // A stream that is blocked in sending ends late. No grant may revive it meanwhile.
        if rights.lost.contains(&stream) {
            continue;
        }
        let active = hub.active(stream);
        subscribers.retain(|watcher, _| active.binary_search(watcher).is_ok());
        for watcher in active {
            let permission = match subscribers.get(&watcher) {
                Some(subscriber) => subscriber.check(context).ok(),
                None if rights.checked.is_enabled => None,
                None => Some(Permission::Held),
            };
            match permission {
                Some(Permission::Held) => hub.resume(stream, watcher),
                Some(Permission::Suspended { .. }) => {
                    hub.pause(stream, watcher);
                    rights.has_suspended = true;
                }
                None => {
                    hub.prepare_end(stream, reader);
                    rights.lost.insert(stream);
                    break;
                }
            }
        }
    }
    ready.extend(&rights.lost);
    drop(state);
    pump(watches);
}

/// Whether the keys of the v2 API are hidden from the client of a stream, and for which users of both APIs that was checked.
/// Checking each event would hash and log an outdated password each time.
#[derive(Debug, Default)]
pub(super) struct V2Sight(Option<Box<((AuthStatus, Version), bool)>>);

impl V2Sight {
    /// Returns whether the client may not see the events of the v2 API now.
    pub(super) async fn is_hidden(
        &mut self,
        context: &Context,
        permit: &Permit<'_>,
    ) -> Result<bool, Status> {
        if !reserved::is_guarded(context) {
            return Ok(false);
        }
        let users = (context.reader().auth().status(), Version::current(context));
        Ok(match self.0.as_deref() {
            Some((checked, is_hidden)) if *checked == users => *is_hidden,
            _ => self.0.insert(Box::new((users, reserved::is_hidden(context, permit).await?))).1,
        })
    }
}

pub(super) fn is_of_v2(event: &Delivered) -> bool {
    event.key().starts_with(reserved::RESERVED)
}
