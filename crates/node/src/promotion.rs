//! Turns the data directory of a replica into that of a member of a new cluster (`docs/decisions/0022-sites.md`).
//!
//! It runs before the node starts, while the replica's record is in the stage `Ordered`. After a crash at any point, the next
//! start does it again. The founder's database changes in place, so the time does not depend on the size of the values.

use std::sync::Arc;

use bytes::Bytes;
use machine::membership::{Member, Membership};
use machine::{Database, Fault, History, Label, Progress};
use prost::Message as _;
use proto::etcdserverpb::{InternalRaftRequest, Metadata, RequestHeader};
use proto::quoratepb::{PromotedMember, PromotionPlan, StandbyRecord};
use proto::raftpb;
use storage::datadir::DataDir;
use storage::wal::{self, Wal};
use storage::{Disk, LogPosition, OpenMode, remedy};

#[cfg(feature = "planted-faults")]
use crate::fault_injection::{Planted, is_planted};
use crate::internal::encode;
use crate::open::log::append_record;
use crate::repair::{Joining, may_have_run, set_aside};
use crate::standby::{Stage, record};
use crate::{Config, Identity, Plan, Purpose, inspect};

/// Carries out a promotion if one was ordered. Returns the member's place if it has yet to get its data from the founder.
pub fn promote(disk: &Arc<dyn Disk>, config: &Config) -> Result<Option<Joining>, Fault> {
    let data_dir = config.directories();
    let stored = record::load(&**disk, &data_dir.standby(&**disk)?)?;
    let Some(plan) = stored.plan.as_ref().filter(|_| stored.stage() >= Stage::Ordered) else {
        return Ok(None);
    };
    let is_own = |it: &&PromotedMember| [it.old_id, it.id].contains(&stored.member_id);
    let Some(own) = plan.members.iter().find(is_own) else { return Ok(None) };
    let identity = Identity { member: own.id, cluster: plan.cluster_id };
    if stored.stage() == Stage::Ordered {
        let is_founder = *own == plan.members[0];
        let _locked = if is_founder {
            become_only_voter(disk, config, plan, identity)?
        } else {
            set_data_aside(disk, config, identity)?
        };
        let promoted =
            StandbyRecord { member_id: own.id, stage: Stage::Promoted.into(), ..stored.clone() };
        record::save(&**disk, &data_dir.standby(&**disk)?, &promoted)?;
        tracing::warn!(
            cluster = format!("{:x}", plan.cluster_id),
            founder = plan.members[0].name,
            "this replica is now a member of a new cluster"
        );
    }
    // A member that has lost its log must not use its id again.
    let joins = wal::exists(&**disk, data_dir.wal())? && !may_have_run(&**disk, &data_dir)?;
    let others =
        plan.members.iter().filter(|it| it.id != own.id).map(|it| (it.id, it.peer_urls.clone()));
    Ok(joins.then(|| Joining { others: others.collect(), ..Joining::without_others(identity) }))
}

/// Makes this member the only voter of the new cluster.
fn become_only_voter(
    disk: &Arc<dyn Disk>,
    config: &Config,
    plan: &PromotionPlan,
    identity: Identity,
) -> Result<DataDir, Fault> {
    if open(disk, config)?.1.label()?.is_none_or(|label| label.cluster != identity.cluster) {
        rewrite_database(disk, config, plan)?;
    }
    let (data_dir, database) = open(disk, config)?;
    set_aside::remove(&**disk, data_dir.wal(), set_aside::is_of_member)?;
    set_aside::remove(&**disk, data_dir.snap(), |name| {
        set_aside::is_of_member(name) && !set_aside::is_of_database(name)
    })?;
    let mut wal = create_log(disk, config, &data_dir, identity)?;
    let start = database.applied()?;
    let hard_state = raftpb::HardState { term: start.term, vote: 0, commit: start.index };
    append_record(&**disk, &data_dir, &mut wal, start, &database.membership()?, hard_state)?;
    // It is applied before any client is served. A mark in the database would make the checkpoint of the key index unusable.
    let header = Some(RequestHeader { id: 1, ..Default::default() });
    let compaction = encode::compaction(database.last_revision()?);
    let data = InternalRaftRequest { header, ..compaction }.encode_to_vec().into();
    let entry =
        raftpb::Entry { index: start.index + 1, term: start.term, data, ..Default::default() };
    wal.append(&[entry], Some(&raftpb::HardState { commit: start.index + 1, ..hard_state }))?;
    wal.sync()?;
    Ok(data_dir)
}

/// Applies the rest of the log, and then gives the database its new members, history and revision in one commit.
fn rewrite_database(
    disk: &Arc<dyn Disk>,
    config: &Config,
    plan: &PromotionPlan,
) -> Result<(), Fault> {
    let inspected =
        inspect(disk, &config.data_dir, config.wal_dir.as_deref(), Purpose::Start(config));
    let Plan {
        database: Some((Database::Ours(backend), _)),
        log: Some(log),
        machine: Some(mut machine),
        data_dir: _locked,
        ..
    } = inspected.plan?
    else {
        return Err(storage::Fault::unusable(
            &config.data_dir,
            "it has lost its data",
            remedy::DATABASE,
        )
        .into());
    };
    backend.allow_writes()?;
    backend.install_file()?;
    // The stored commit index is late, so entries after it may be acknowledged. The others have had no answer.
    let applied = machine.applied().index;
    for entry in log.recovered.entries.iter().filter(|entry| entry.index > applied) {
        let at = LogPosition { index: entry.index, term: entry.term };
        let is_request = entry.r#type() == raftpb::EntryType::EntryNormal;
        let data = if is_request { entry.data.clone() } else { Bytes::new() };
        while !matches!(machine.apply(at, &data, &mut machine.new_slice())?, Progress::Applied(_)) {
        }
        drop(machine.take_events());
        if machine.tail_is_full() {
            machine.commit()?;
        }
    }
    machine.commit()?;

    let founder = plan.members[0].id;
    let members = plan.members.iter().map(|it| Member {
        id: it.id,
        peer_urls: it.peer_urls.clone(),
        is_learner: it.id != founder,
        ..Member::default()
    });
    // No half of a history may be 0, which stands for unknown.
    let label =
        Label::new(founder, plan.cluster_id, History::from_wire(plan.cluster_id | 2 << 32 | 1));
    let start =
        LogPosition { index: machine.applied().index + 1, term: machine.applied().term + 1 };
    let bump = plan.revision_bump;
    #[cfg(feature = "planted-faults")]
    let bump = if is_planted(Planted::NoRevisionBump) { 1 } else { bump };
    let revision = machine.reader().revision().saturating_add(bump);
    Ok(machine::begin_history(&backend, &label, &Membership::of(members), start, revision)?)
}

/// Sets the data aside, and leaves the empty log of a member that joins.
fn set_data_aside(
    disk: &Arc<dyn Disk>,
    config: &Config,
    identity: Identity,
) -> Result<DataDir, Fault> {
    let data_dir = DataDir::open(&**disk, &config.data_dir, config.wal_dir.as_deref())?;
    if may_have_run(&**disk, &data_dir)? {
        for aside in data_dir.before_promotion(identity.cluster) {
            set_aside::move_files(&**disk, &aside, set_aside::is_of_member)?;
        }
    }
    for dir in [data_dir.wal(), data_dir.snap()] {
        set_aside::remove(&**disk, dir, set_aside::is_of_member)?;
    }
    create_log(disk, config, &data_dir, identity)?;
    Ok(data_dir)
}

fn open(disk: &Arc<dyn Disk>, config: &Config) -> Result<(DataDir, Database), Fault> {
    let data_dir = DataDir::open(&**disk, &config.data_dir, config.wal_dir.as_deref())?;
    let path = data_dir.database();
    let database =
        Database::open(disk, (&path, &path), OpenMode::ReadWrite, config.backend.options)?;
    Ok((data_dir, database))
}

fn create_log(
    disk: &Arc<dyn Disk>,
    config: &Config,
    data_dir: &DataDir,
    identity: Identity,
) -> Result<Wal, storage::Fault> {
    let metadata = Metadata { node_id: identity.member, cluster_id: identity.cluster };
    Wal::create(Arc::clone(disk), data_dir.wal(), metadata, config.wal)
}
