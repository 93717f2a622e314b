//! Rebuilds the state from the backend at a start.
//!
//! Leases are read first, because keys are attached to them. Then the key bucket is read once, in
//! revision order, into the key index; with a checkpoint of the index (`checkpoint/`), only the
//! records that it lacks are. Reading and building take most of a start, in equal parts, so a
//! [`Pipeline`] may run them in parallel. Revisions never go down: the current one is the
//! highest revision of all records and of the compactions, which may have removed the newest
//! records.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use storage::backend::{self, Backend, Op, TableId};

use crate::alarm::Alarms;
use crate::apply::Applier;
use crate::auth::{self, Auth};
use crate::checkpoint::{self, Checkpoint, Journal, Loaded};
use crate::command::Shape;
use crate::fault::Fault;
use crate::lease::Lessor;
use crate::mvcc::compact::{Compactions, Progress};
use crate::mvcc::key_index::{End, KeyIndex, Sweep};
use crate::mvcc::recount;
use crate::mvcc::shared::{SharedStore, State};
use crate::mvcc::store::Store;
use crate::options::Options;
use crate::quota::Quota;
use crate::recovery_pipeline::{Changes, Pipeline, Sink};
use crate::revision::Revision;
use crate::schema::{self, Buckets as _};

/// Rebuilds the state that `backend` holds. A compaction that was not finished is done again. `index` is that
/// of all its records, if the caller has it.
pub(crate) fn recover(
    backend: Backend,
    index: Option<KeyIndex>,
    options: Options,
) -> Result<Applier, Fault> {
    let engine = backend.reader()?;
    let stored = Stored { engine: &engine };
    let (auth, pending) = stored.auth()?;
    let mut lessor = Lessor::new(options.lease.clone());
    let leases = stored.leases()?;
    #[cfg(feature = "planted-faults")]
    let leases = {
        let forgets = crate::fault_hooks::is_planted(crate::fault_hooks::Planted::ForgottenLease);
        leases.into_iter().skip(usize::from(forgets))
    };
    lessor.recover(leases);
    let progress = Progress::read(&engine)?;
    let compactions = Compactions::recover(progress);
    let (compacted, compacted_next) = (compactions.finished(), progress.begun());
    let loaded = checkpoint::load(&backend, &engine)?;
    let has_old_history = loaded.as_ref().is_some_and(|loaded| loaded.compacted < compacted);
    let mut records = match index {
        Some(index) => Records::of_index(index, &mut lessor),
        None => stored.records(loaded, &mut lessor, options.recovery_pipeline)?,
    };
    // An unfinished compaction removes it when it is done again.
    if has_old_history && compactions.is_idle() {
        let mut sweep = Sweep::for_compaction(compacted).recording_up_to(-1);
        records.state.index.compact(&mut sweep, usize::MAX);
    }
    let membership = schema::membership(&engine)?;
    let alarms = stored.alarms()?;
    let conf_state = schema::conf_state(&engine)?;
    let applied = schema::applied(&engine)?;
    drop(engine);

    let shared = SharedStore::new(backend, records.state, options.cache_bytes);
    shared.set_current(records.newest.max(compacted_next).max(1));
    shared.set_compacted(compacted_next);
    shared.retention.expire(compacted_next);
    shared.retention.set_trimmed(compacted);
    shared.set_finished_compaction(compacted);
    shared.add_live_bytes(shared.backend.usage(schema::KEY).bytes);
    shared.count_beside_keys();
    shared.set_durable_index(applied.index);
    shared.set_membership(Arc::new(membership.clone()));
    *shared.alarms.write() = alarms;
    recount::load(&shared)?;
    Ok(Applier {
        quota: Quota::new(options.quota_bytes),
        store: Store::new(Arc::new(shared), options.revision_bytes_max),
        options,
        lessor,
        auth: Arc::new(Auth::new(auth)),
        membership,
        conf_state,
        compactions,
        checkpoint: Arc::new(Checkpoint::resume(records.journal, records.changes)),
        applied,
        pending,
        pending_auth_bytes: 0,
        pending_revisions: Vec::new(),
        uncertain_learners: Vec::new(),
        exceeds_quota: false,
        unfinished: None,
    })
}

/// A view of the backend.
#[derive(Debug)]
struct Stored<'a> {
    engine: &'a backend::Reader,
}

/// The content of the key bucket.
#[derive(Debug, Default)]
struct Records {
    state: State,
    newest: i64,
    /// The number of changes that were added to the index.
    changes: u64,
    /// That of the checkpoint, if it has all records.
    journal: Option<Journal>,
}

impl Stored<'_> {
    /// Reads users, roles, and whether authentication is enabled. A new store gets its first auth
    /// revision.
    fn auth(&self) -> Result<(auth::Store, Vec<(TableId, Op)>), Fault> {
        let switch = self.engine.get(schema::AUTH, schema::AUTH_ENABLED)?;
        let is_enabled = switch.is_some_and(|value| value == schema::auth_enabled_value(true));
        let users = self.engine.all(schema::AUTH_USERS, "a user does not decode", |_, user| {
            schema::decode_message(Shape::User.without_mistyped(&user)?)
        })?;
        let roles = self.engine.all(schema::AUTH_ROLES, "a role does not decode", |_, role| {
            schema::decode_message(Shape::Role.without_mistyped(&role)?)
        })?;
        let stored = self.engine.number(schema::AUTH, schema::AUTH_REVISION)?;
        let revision = stored.unwrap_or(1);
        let mut pending = Vec::new();
        if stored.is_none() {
            let key = Bytes::from_static(schema::AUTH_REVISION);
            pending.push((schema::AUTH, Op::Put(key, schema::number_value(revision))));
        }
        Ok((auth::Store::new(is_enabled, revision, users, roles), pending))
    }

    fn leases(&self) -> Result<Vec<proto::leasepb::Lease>, Fault> {
        self.engine
            .all(schema::LEASE, "a lease does not decode", |_, lease| schema::decode_message(lease))
    }

    fn alarms(&self) -> Result<Alarms, Fault> {
        let mut alarms = Alarms::default();
        let decode = |alarm, _| schema::decode_message(alarm);
        for alarm in self.engine.all(schema::ALARM, "an alarm does not decode", decode)? {
            alarms.activate(&alarm);
        }
        Ok(alarms)
    }

    fn records(
        &self,
        loaded: Option<Loaded>,
        lessor: &mut Lessor,
        pipeline: Pipeline<Changes>,
    ) -> Result<Records, Fault> {
        let mut records = Records::default();
        if let Some(Loaded { base, leased, changes, revision, journal, .. }) = loaded {
            for (key, lease) in leased {
                attach(lessor, &key, lease);
            }
            records.state.index = base;
            changes.into_iter().try_for_each(|changes| records.restore(&changes, lessor))?;
            records = Records { newest: revision, journal: Some(journal), ..records };
        }
        let from = records.newest + 1;
        let (mut scanned, mut built) = (Ok(()), Ok(()));
        let mut build = |changes: Changes| {
            built = records.restore(&changes, lessor);
            proceed_if(built.is_ok())
        };
        pipeline(&mut |sink| scanned = self.scan(from, sink), &mut build);
        // Records that were built precede those that were still to be read, so report their fault
        // first.
        built.and(scanned).map(|()| records)
    }

    /// Passes the key bucket from main revision `from` on to `sink`, until it breaks.
    fn scan(&self, from: i64, sink: &mut Sink<'_, Changes>) -> Result<(), Fault> {
        let mut changes = Changes::default();
        let mut fault = None;
        let mut go_on = ControlFlow::Continue(());
        let from = schema::revision_bytes(Revision::new(from, 0));
        let scanned = self.engine.scan(schema::KEY, &from[..].., |key, record| {
            if let Err(wrong) = changes.add(key, record) {
                fault = Some(wrong);
                return ControlFlow::Break(());
            }
            if changes.is_full() {
                go_on = sink(std::mem::take(&mut changes));
            }
            go_on
        });
        if go_on.is_continue() {
            // Also after a fault: an earlier record may have another one, which must be reported
            // first.
            let _end = sink(changes);
        }
        scanned?;
        fault.map_or(Ok(()), Err)
    }
}

fn proceed_if(is_well: bool) -> ControlFlow<()> {
    if is_well { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
}

impl Records {
    fn of_index(index: KeyIndex, lessor: &mut Lessor) -> Self {
        let _all = index.range(b"", End::Unbounded, index.newest(), usize::MAX, |key, found| {
            if found.lease != 0 {
                attach(lessor, key, found.lease);
            }
            proceed_if(!lessor.is_empty())
        });
        let (newest, changes) = (index.newest().main, index.keys() as u64);
        Self { state: State { index, ..State::default() }, newest, changes, journal: None }
    }

    fn restore(&mut self, changes: &Changes, lessor: &mut Lessor) -> Result<(), Fault> {
        for restored in changes.iter() {
            self.state
                .index
                .restore(restored)
                .map_err(|error| Fault::backend(schema::KEY, error.to_string()))?;
            (self.newest, self.journal) = (restored.revision.main, None);
            self.changes += 1;
            if !lessor.is_empty() {
                attach(lessor, restored.key, restored.lease);
            }
        }
        Ok(())
    }
}

/// Attaches a key to the lease of its record, if that still exists.
fn attach(lessor: &mut Lessor, key: &[u8], lease: i64) {
    if lease == 0 || lessor.attach(lease, key).is_err() {
        lessor.detach(key);
    }
}
