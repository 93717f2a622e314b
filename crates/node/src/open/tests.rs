//! Starts on directories that a single member has left, and that were changed since.

use std::path::PathBuf;

use bytes::Bytes;
use machine::membership::Member;
use machine::{Rewrite, Snapshot};
use prost::Message as _;
use proto::etcdserverpb::{InternalRaftRequest, PutRequest, RequestHeader};
use proto::walpb;
use storage::OpenMode;
use storage::mem::MemDisk;

use super::*;
use crate::tests::world::{config, write};
use crate::{Event, Proposal, Token, membership_document, prepare_snapshot};

const PUTS: i64 = 30;

/// The directory of a member.
struct Place {
    memory: MemDisk,
    disk: Arc<dyn Disk>,
    config: Config,
    dirs: DataDir,
}

impl Place {
    fn new(snapshot_count: u64) -> Self {
        let mut config = config("m1");
        config.wal = wal::Options { segment_bytes: 1 << 10, segments_max: 0 };
        config.snapshots.count = snapshot_count;
        let (memory, dirs) = (MemDisk::new(), DataDir::locate(&config.data_dir, None));
        Self { disk: Arc::new(memory.clone()), memory, config, dirs }
    }

    /// Starts the member, applies `puts` more, and returns the revision. Unless it `stops`, it is killed.
    fn run(&self, puts: i64, stops: bool) -> Result<i64, String> {
        let started = Node::start(&self.disk, self.config.clone(), Now::default());
        let Started { mut node, mut wal, effects, .. } =
            started.map_err(|error| error.to_string())?;
        let mut settle = |node: &mut Node, mut effects: Effects| {
            while !effects.wal.is_empty() || !effects.backend.is_empty() {
                let Effects { wal: jobs, backend, .. } = std::mem::take(&mut effects);
                for job in jobs {
                    let result = write(&*self.disk, self.dirs.snap(), &mut wal, &job);
                    effects.append(
                        node.handle(Event::WalDone { job: job.job, result: result.map(|()| None) }),
                    );
                }
                for job in backend {
                    effects.append(node.handle(Event::BackendDone(job.run())));
                }
                effects.append(node.advance());
            }
        };
        settle(&mut node, effects);
        let events = (0..puts).map(|_| put(&node)).chain(stops.then_some(Event::Stop));
        for event in events.collect::<Vec<_>>() {
            let mut effects = node.handle(event);
            effects.append(node.advance());
            settle(&mut node, effects);
        }
        Ok(node.reader().revision())
    }

    fn files(&self, dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
        let paths = self.disk.list(dir).expect("there").into_iter().map(|name| dir.join(name));
        paths.map(|path| (path.clone(), self.memory.contents(&path).expect("a file"))).collect()
    }

    fn segments(&self) -> Vec<(PathBuf, Vec<u8>)> {
        let mut files = self.files(self.dirs.wal());
        files.retain(|(path, _)| path.extension().is_some_and(|extension| extension == "wal"));
        files
    }

    fn databases(&self) -> Vec<String> {
        let mut names = self.disk.list(self.dirs.snap()).expect("there");
        names.retain(|name| {
            name.contains("db") && !name.contains("index") && !name.contains("sums")
        });
        names
    }

    #[track_caller]
    fn assert_refused(&self, reason: &str) {
        let all = || [self.files(self.dirs.wal()), self.files(self.dirs.snap())];
        let before = all();
        let refusal = self.run(0, false).expect_err(reason);
        assert!(refusal.contains(reason) && refusal.contains("quorate utl check"), "{refusal}");
        assert!(all() == before, "{refusal}");
    }

    fn database(&self) -> Database {
        let (path, options) = (self.dirs.database(), self.config.backend.options);
        Database::open(&self.disk, (&path, &path), OpenMode::Read, options).expect("whole")
    }

    /// Returns the database in etcd's format, with this storage version and with `members` if given.
    fn image(&self, version: Option<&'static str>, members: Option<&[Member]>) -> Vec<u8> {
        let mut rewrite = Rewrite::new(self.database());
        let mut meta = rewrite.pairs(schema::META).expect("whole");
        meta.retain(|(key, _)| key != schema::STORAGE_VERSION);
        meta.extend(version.map(|version| (schema::STORAGE_VERSION.into(), version.into())));
        rewrite.replace(schema::META, meta);
        if let Some(members) = members {
            let stored = |it: &Member| (schema::member_key(it.id), schema::member_value(it));
            rewrite.replace(schema::MEMBERS, members.iter().map(stored));
        }
        written(&rewrite)
    }

    fn put_database(&self, name: &str, content: Vec<u8>) {
        self.memory.insert(&self.dirs.snap().join(name), content);
    }

    fn newest_record(&self) -> walpb::Snapshot {
        wal::newest_snapshot_record(&*self.disk, self.dirs.wal()).expect("a log").expect("a record")
    }

    /// Continues the log of the stopped member, whose last entry is passed to `append`.
    fn append(&self, append: impl FnOnce(&mut Wal, LogPosition) -> Result<(), Fault>) {
        let recovered = Wal::recover(
            Arc::clone(&self.disk),
            self.dirs.wal(),
            LogPosition::default(),
            self.config.wal,
        );
        let (mut wal, recovered) = recovered.expect("a log");
        let last = recovered.entries.last().expect("not empty");
        append(&mut wal, LogPosition { index: last.index, term: last.term })
            .and_then(|()| wal.sync())
            .expect("room");
    }
}

fn written(rewrite: &Rewrite) -> Vec<u8> {
    let (disk, path) = (MemDisk::new(), Path::new("./image"));
    rewrite.write(&disk, path, &mut |_, _| {}).expect("room");
    disk.contents(path).expect("written")
}

fn put(node: &Node) -> Event {
    let id = node.request_ids().next();
    let request = InternalRaftRequest {
        header: Some(RequestHeader { id, ..Default::default() }),
        put: Some(PutRequest {
            key: "key".into(),
            value: vec![b'v'; 100].into(),
            ..Default::default()
        }),
        ..Default::default()
    };
    Event::Propose(vec![Proposal { token: Token(id), id, data: request.encode_to_vec().into() }])
}

/// Returns the directory of a stopped member with [`PUTS`] revisions.
fn stopped(snapshot_count: u64) -> Place {
    let place = Place::new(snapshot_count);
    assert_eq!(place.run(PUTS - 1, true), Ok(PUTS));
    place
}

#[test]
fn the_loss_of_any_segment_or_of_its_end_is_noticed_although_the_database_is_behind() {
    let killed = || {
        let place = Place::new(1000);
        assert_eq!(place.run(PUTS - 1, false), Ok(PUTS));
        assert!(place.database().applied().expect("whole").index < 5 && place.segments().len() > 3);
        place
    };
    for (path, content) in killed().segments() {
        for len in [None, Some(0), Some(8), Some(160), Some(512)] {
            let place = killed();
            match len {
                Some(len) => place.memory.insert(&path, content[..len].to_vec()),
                None => place.disk.remove_file(&path).expect("there"),
            }
            place.assert_refused("remove this member");
        }
    }
    assert_eq!(killed().run(0, false), Ok(PUTS));
}

#[test]
fn a_start_removes_the_segments_beyond_the_limit() {
    let mut place = stopped(10);
    let before = place.segments().len();
    place.config.wal.segments_max = 1;
    place.config.snapshots.count = 1000;
    assert_eq!(place.run(0, false), Ok(PUTS));
    assert!(place.segments().len() + 3 <= before, "{} of {before}", place.segments().len());
    assert_eq!(place.run(0, false), Ok(PUTS));
}

#[test]
fn a_missing_database_is_made_again_from_a_log_that_exceeds_the_limit_for_memory() {
    let mut place = Place::new(1000);
    assert_eq!(place.run(PUTS - 1, false), Ok(PUTS));
    place.disk.remove_file(&place.dirs.database()).expect("there");
    place.config.snapshots.log_bytes_max = 1;
    assert_eq!(place.run(0, false), Ok(PUTS));
}

#[test]
fn an_older_database_catches_up_only_if_the_log_has_all_entries_since() {
    let place = stopped(10);
    let older = place.memory.contents(&place.dirs.database()).expect("there");
    assert_eq!(place.run(PUTS, true), Ok(2 * PUTS));
    place.put_database("db", older.clone());
    assert_eq!(place.run(0, true), Ok(2 * PUTS));

    // Entries of an old term, which a leader's snapshot has replaced.
    place.append(|wal, LogPosition { index, term }| {
        let (index, conf_state) = (index + 1, place.newest_record().conf_state);
        wal.append(&[raftpb::Entry { index, term, ..Default::default() }], None)?;
        wal.append_snapshot_record(&walpb::Snapshot { index, term: term + 1, conf_state })?;
        wal.append(&[], Some(&raftpb::HardState { term: term + 1, vote: 0, commit: index }))
    });
    place.put_database("db", older);
    place.assert_refused("but the log begins at");
}

#[test]
fn any_start_finishes_the_raise_that_a_crash_has_interrupted() {
    let place = Place::new(1000);
    assert_eq!(place.run(PUTS - 1, false), Ok(PUTS));
    let own = place.database().label().expect("whole").expect("it has run").member;
    place.append(|wal, LogPosition { index, term }| {
        let (index, data) = (index + 1, force_new_cluster::raise_request(own));
        let hard_state = raftpb::HardState { term, vote: 0, commit: index };
        wal.append(&[raftpb::Entry { index, term, data, ..Default::default() }], Some(&hard_state))
    });
    for _ in 0..2 {
        assert_eq!(place.run(0, false), Ok(PUTS + crate::standby::plan::REVISION_BUMP));
    }
}

#[test]
fn a_database_of_etcd_is_converted_once_and_kept_whenever_a_crash_comes() {
    let place = stopped(10);
    let image = place.image(Some("3.7.0"), None);
    place.put_database("db", image.clone());
    place.put_database("db.converted", b"the beginning of an interrupted copy".to_vec());
    for _ in 0..2 {
        assert_eq!(place.run(0, true), Ok(PUTS));
        assert_eq!(place.databases(), ["db", "db.etcd"]);
        assert_eq!(place.memory.contents(&place.dirs.snap().join("db.etcd")), Some(image.clone()));
        // Before the last step.
        place
            .disk
            .rename(&place.dirs.database(), &take_over::converted_path(&place.dirs))
            .expect("there");
    }
}

#[test]
fn what_a_leader_has_sent_to_etcd_is_installed_first() {
    let mut place = stopped(10);
    let older = place.image(Some("3.7.0"), None);
    place.config.wal.segments_max = 1;
    assert_eq!(place.run(PUTS, true), Ok(2 * PUTS));
    let received = place.image(Some("3.7.0"), None);
    place.put_database("db", older);
    place.assert_refused("but the log begins at");
    place
        .memory
        .insert(&snap::database_path(place.dirs.snap(), place.newest_record().index), received);
    assert_eq!(place.run(0, true), Ok(2 * PUTS));
    assert_eq!(place.databases(), ["db", "db.etcd"]);
}

#[test]
fn a_database_that_etcd_has_left_ahead_of_its_log_is_taken_over() {
    let place = stopped(1000);
    let log = place.segments();
    assert_eq!(place.run(PUTS, true), Ok(2 * PUTS));
    let (of_3_5, of_3_7) = (place.image(None, None), place.image(Some("3.7.0"), None));
    for (path, _) in place.segments() {
        place.disk.remove_file(&path).expect("there");
    }
    for (path, content) in log {
        place.memory.insert(&path, content);
    }
    place.assert_refused("remove this member");
    // A lone voter of this release cannot get there by a kill.
    place.put_database("db", of_3_7);
    place.assert_refused("but the database holds entries up to");
    place.put_database("db", of_3_5);
    assert_eq!(place.run(1, false), Ok(2 * PUTS + 1));
    assert_eq!(place.run(0, true), Ok(2 * PUTS + 1));
}

#[test]
fn an_index_that_etcd_has_stored_with_the_next_term_is_taken_over() {
    let place = stopped(1000);
    let next_term = place.database().applied().expect("whole").term + 1;
    let mut rewrite = Rewrite::new(place.database());
    let mut meta = rewrite.pairs(schema::META).expect("whole");
    meta.retain(|(key, _)| key != schema::TERM);
    meta.push((schema::TERM.into(), schema::number_value(next_term)));
    rewrite.replace(schema::META, meta);
    let image = written(&rewrite);
    drop(rewrite);
    assert_eq!(place.run(1, true), Ok(PUTS + 1));
    place.put_database("db", image);
    assert_eq!(place.run(0, true), Ok(PUTS + 1));
}

#[test]
fn a_take_over_is_refused_for_a_later_release_without_space_and_while_etcd_runs() {
    let mut place = stopped(10);
    let (later, image) = (place.image(Some("3.8.0"), None), place.image(Some("3.7.0"), None));
    place.put_database("db", later);
    place.assert_refused("its storage version is 3.8.0, and this is 3.7.0");
    place.put_database("db", image.clone());
    let in_use = place.database();
    place.assert_refused("snap/db is locked");
    drop(in_use);
    let needed = 2 * image.len() as u64;
    place.disk = Arc::new(place.memory.with_available_bytes(needed - 1));
    place.assert_refused("free some space");
    place.disk = Arc::new(place.memory.with_available_bytes(needed));
    assert_eq!(place.run(0, true), Ok(PUTS));
}

#[test]
fn keys_of_the_v2_api_are_not_lost_without_a_word() {
    let place = stopped(10);
    place.put_database("db", place.image(None, None));
    let walpb::Snapshot { index, term, .. } = place.newest_record();
    let path = snap::path(place.dirs.snap(), term, index);
    let file = snap::load(&*place.disk, &path).expect("there");
    let data = r#"{"Root":{"Children":{"0":{},"1":{"Path":"/1","Children":{"foo":{}}}}}}"#.into();
    snap::save(&*place.disk, place.dirs.snap(), &raftpb::Snapshot { data, ..file.clone() })
        .expect("room");
    place.assert_refused("it holds keys of the v2 API, which would be lost");
    snap::save(&*place.disk, place.dirs.snap(), &file).expect("room");

    let data = Bytes::from_static(b"\x08\x01\x12\x03PUT\x1a\x06/1/foo\x22\x02{}");
    place.append(|wal, LogPosition { index, term }| {
        wal.append(&[raftpb::Entry { index: index + 1, term, data, ..Default::default() }], None)
    });
    place.assert_refused("keys of the v2 API (/1/foo)");
}

/// Returns the members of a bucket that has missed a promotion, and has kept a member that is gone.
fn stale_members(place: &Place) -> (Membership, Vec<Member>) {
    let membership = place.database().membership().expect("whole");
    let own = membership.members().next().expect("there is one").clone();
    (membership, vec![Member { is_learner: true, ..own }, Member { id: 7, ..Member::default() }])
}

#[test]
fn before_3_6_the_log_says_who_is_a_member_and_later_it_has_to_agree() {
    for snapshot_count in [10, 1000] {
        let place = stopped(snapshot_count);
        let (membership, stale) = stale_members(&place);
        let of_3_5 = place.image(None, Some(&stale));
        place.put_database("db", place.image(Some("3.6.0"), Some(&stale)));
        place.assert_refused("it has voters [7] and learners [");
        place.put_database("db", of_3_5);
        assert_eq!(place.run(1, true), Ok(PUTS + 1));
        assert!(place.database().membership().expect("whole").members().eq(membership.members()));
    }
}

#[test]
fn before_3_6_the_message_of_a_snapshot_says_who_is_a_member_and_later_it_has_to_agree() {
    let place = stopped(10);
    let (membership, stale) = stale_members(&place);
    let Database::Ours(backend) = place.database() else { panic!("it is ours") };
    let view = Snapshot::open(&backend).expect("whole");
    let (index, term, conf_state) = (view.index(), view.term(), view.conf_state().clone().into());
    drop((view, backend));
    let metadata = raftpb::SnapshotMetadata { conf_state, index, term };
    let snapshot = Some(raftpb::Snapshot { data: membership_document(&membership), metadata });
    let message = raftpb::Message { snapshot, ..Default::default() };
    let marks = Marks::of_token("token");
    let own = Label { has_lost_entries: true, marks, ..Label::new(1, 2, History::default()) };
    let prepare = |version| {
        place.memory.insert(
            &snap::database_path(place.dirs.snap(), index),
            place.image(version, Some(&stale)),
        );
        let options = place.config.backend.options;
        prepare_snapshot(
            &place.disk,
            &place.dirs.database(),
            own,
            &message,
            (options, place.config.machine_options()),
        )
    };
    let refusal = prepare(Some("3.6.0")).expect_err("they differ").to_string();
    assert!(refusal.contains("but the leader's log has voters"), "{refusal}");
    let prepared = prepare(None).expect("whole");
    assert!(prepared.machine.membership().members().eq(membership.members()));
    assert_eq!(Database::Ours(prepared.backend).label().expect("whole"), Some(own));
}

#[test]
fn a_replica_founds_no_cluster_but_a_voter_runs_with_the_flag() {
    let mut place = Place::new(10_000);
    let mut run_as = |role| {
        place.config.site.role = role;
        place.run(1, true)
    };
    let refusal = Err(StartError::ReplicaVotes.to_string());
    assert_eq!(run_as(crate::MemberRole::Replica), refusal);
    assert_eq!(run_as(crate::MemberRole::Ordinary), Ok(2));
    assert_eq!(run_as(crate::MemberRole::Replica), Ok(3));
}
