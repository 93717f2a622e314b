//! Background tasks that end access: expired tokens, and calls whose users have lost the permission.

use std::rc::Rc;
use std::time::Duration;

use crate::context::Context;
use crate::v2_users::store::Version;
use crate::watch::{self, Watches};

/// Time between two checks.
const INTERVAL: Duration = Duration::from_secs(1);

/// Applies changed permissions to the watchers and waits of this thread.
pub(crate) async fn end_waits(context: &Context, watches: &Rc<Watches>) {
    let mut checked = None;
    loop {
        context.sleep(INTERVAL).await;
        watch::recheck_paused(watches);
        let reader = context.reader();
        let current =
            Some((reader.auth().status(), reader.rules_version(), Version::current(context)));
        if std::mem::replace(&mut checked, current) != current {
            context.credentials.changed.notify();
        }
    }
}

/// Ends the simple tokens of all threads that were not used for long.
///
/// A token's time starts when this member applies the login. So a member that had no leader for longer than tokens last drops
/// all that it learns while it catches up: they may have expired at the others.
pub(crate) async fn expire_tokens(context: &Context) {
    let (auth, ttl) = (context.reader().auth(), context.options.auth.token_ttl);
    let mut had_leader_at = None;
    loop {
        context.sleep(INTERVAL).await;
        auth.expire_tokens(context.now().0, ttl);
        if context.status().leader() == 0 {
            continue;
        }
        if auth.is_enabled() && had_leader_at.is_some_and(|at| context.since(at) > ttl + INTERVAL) {
            if context.read_index().await.is_err() {
                continue;
            }
            auth.forget_tokens();
        }
        had_leader_at = Some(context.now());
    }
}
