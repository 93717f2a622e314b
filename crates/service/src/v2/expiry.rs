//! Deletes directories that have reached their expiration, with all in them.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use proto::mvccpb::event::EventType;
use rpc::api::status::Status;
use rpc::future::unless;

use super::change;
use super::error::Error;
use super::leases::revoke_overdue;
use super::path::{Area, Path};
use super::tree::Tree;
use crate::context::Context;
use crate::watch::{Watches, subscribe};

/// How long members other than the leader give it to delete directories, and the time between two attempts.
const PAUSE: Duration = Duration::from_secs(1);

/// Runs for as long as the member serves the v2 API.
pub(crate) async fn run(context: &Rc<Context>, watches: &Rc<Watches>) {
    // Neither of them ends.
    let (Ok(()) | Err(())) =
        unless(delete_directories(context, watches), revoke_overdue(context)).await;
}

async fn delete_directories(context: &Rc<Context>, watches: &Rc<Watches>) {
    loop {
        if let Err(error) = watch_timers(context, watches).await {
            tracing::debug!(?error, "cannot delete expired directories now");
        }
        context.sleep(PAUSE).await;
    }
}

async fn watch_timers(context: &Rc<Context>, watches: &Rc<Watches>) -> Result<(), Error> {
    let tree = Tree::current(context);
    let all = |area: Area| area.subtree(&Path::default());
    let (start, end) = all(Area::Timers);
    let mut timers = subscribe(watches, start, end, tree.revision + 1);
    // Those that ended while no member looked.
    let (start, end) = all(Area::Expiring);
    let mut ended = Vec::new();
    for record in tree.range(start, end, 0).await? {
        if let Some((path, _)) = Area::Expiring.path_of(&record.key)
            && tree.range(Area::Timers.key(&path), Bytes::new(), 1).await?.is_empty()
        {
            ended.push(path);
        }
    }
    expire(context, ended).await?;
    while let Some(changes) = timers.next().await {
        let ended = changes.iter().filter(|(kind, _)| *kind == EventType::Delete);
        let ended = ended.filter_map(|(_, record)| Area::Timers.path_of(&record.key));
        expire(context, ended.map(|(path, _)| path).collect()).await?;
    }
    Ok(())
}

/// Deletes the directories whose timers have ended. Most are gone: a client or another member has deleted them.
async fn expire(context: &Rc<Context>, ended: Vec<Path>) -> Result<(), Error> {
    let mut left = Vec::new();
    for path in ended {
        if is_left(context, &path).await? {
            left.push(path);
        }
    }
    if !left.is_empty() && !context.status().is_leader() {
        context.sleep(PAUSE).await;
    }
    // One that cannot be deleted does not keep the others.
    let mut outcome = Ok(());
    for path in left {
        if is_left(context, &path).await?
            && let Err(error) = change::expire(context, &path).await
        {
            outcome = Err(error);
        }
    }
    outcome
}

async fn is_left(context: &Rc<Context>, path: &Path) -> Result<bool, Status> {
    let key = Area::Expiring.key(path);
    Ok(!Tree::current(context).range(key, Bytes::new(), 1).await?.is_empty())
}
