//! Commands that etcdctl had up to 3.5, and that backup and restore scripts still call.

use tools::command::{Command, Flag};
use tools::exit::{ERROR, Failure};
use tools::session::log;

use crate::utl::restore;

pub(super) const RESTORE: Command = Command {
    run: Some(|invocation| {
        Box::pin(async move {
            log::start_for_files();
            restore::run(&invocation)
        })
    }),
    ..restore::RESTORE
};

/// Its options are known so that a script's command line gets as far as the explanation.
pub(super) const MIGRATE: Command = Command::leaf("migrate", MIGRATE_REMOVED, |_| {
    Box::pin(async { Err(Failure::new(ERROR, MIGRATE_REMOVED)) })
})
.flags(&[
    Flag::text("data-dir", "Path to the data directory"),
    Flag::switch("no-ttl", "Do not convert TTL keys"),
    Flag::text("transformer", "Path to the user-provided transformer program"),
    Flag::text("wal-dir", "Path to the WAL directory"),
]);

const MIGRATE_REMOVED: &str = "migrate was removed in etcd 3.5; 'quorate utl convert --from v2' reads the data of the v2 API instead";
