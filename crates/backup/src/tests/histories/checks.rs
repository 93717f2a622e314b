//! Compares answers with the model. It knows which cluster has uploaded which file and when, and reads no note.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::time::Duration;

use machine::schema;
use prost::Message as _;
use proto::mvccpb::KeyValue;

use super::World;
use super::cluster::{Entry, State};
use crate::format::names::{BatchName, FileName, Kind};
use crate::tests::lab::clock;
use crate::{ChainName, Expectation, LogEntry, LogQuery, Rebuilt, Scope, Target, Time};

const SECOND: Duration = Duration::from_secs(1);

/// The last file of a batch.
struct Upload {
    batch: BatchName,
    time: Time,
    exists: bool,
}

impl World {
    pub(super) async fn check(&mut self) {
        let was_down = std::mem::take(&mut self.files.lock().is_down);
        if !self.has_had_fault {
            self.pass(70_000).await;
            self.pass(300).await;
        }
        self.ask(Scope::All, Target::Latest).await;
        for _ in 0..4 {
            let cluster = self.below(self.clusters.len());
            let entry = self.pick(&self.clusters[cluster].origin.log.clone());
            let time = Time(entry.acknowledged.0 + self.pick(&[-1, 0, 1_100, 2_500, 9_000]));
            let by_revision = self.ask(Scope::All, Target::Revision(entry.state.revision)).await;
            let by_time = self.ask(Scope::All, Target::Time(time)).await;
            let is_kept = time > self.window_start(cluster).after(10 * SECOND);
            assert!(
                self.has_had_fault || !is_kept || by_revision.and(by_time).is_some(),
                "{time} is refused without a fault"
            );
        }
        self.check_retention();
        self.check_log().await;
        self.check_verify().await;
        self.files.lock().is_down = was_down;
    }

    /// Restores `target`, and checks the result. Returns it with the bump, unless it is refused.
    pub(super) async fn ask(
        &mut self,
        scope: Scope,
        target: Target,
    ) -> Option<(Rebuilt, State, i64)> {
        let mut backup = self.open(scope).await?;
        let rebuilt =
            backup.rebuild(target, &|_| true, &std::env::temp_dir(), &mut |_, _, _| ()).await;
        self.tell(&format!("{target}: {:?}", rebuilt.as_ref().map(|it| it.chain.to_string())));
        let question = match (scope, target) {
            (Scope::History(_), _) => "revision after verify",
            (_, Target::Latest) => "latest",
            (_, Target::Revision(_)) => "revision",
            (_, Target::Time(_)) => "time",
        };
        self.count(question, rebuilt.is_ok());
        let rebuilt = rebuilt.ok()?;
        let (cluster, state) = (self.writer(rebuilt.chain), state(&rebuilt));
        let log = &self.clusters[cluster].origin.log;
        let position = log
            .iter()
            .position(|entry| entry.state == state)
            .expect("the cluster never had this state");
        let ended = log
            .get(position + 1)
            .map_or(Time(i64::MAX), |next| next.acknowledged)
            .after(self.clock_error);
        assert!(
            rebuilt.confirmed.before(SECOND / 10) <= ended,
            "it claims the writes before {}",
            rebuilt.confirmed
        );
        match target {
            Target::Latest => self.check_latest(cluster, position),
            Target::Revision(revision) => {
                assert_eq!(state.revision, revision);
                if matches!(scope, Scope::All) {
                    self.check_is_only(&state);
                }
            }
            Target::Time(time) => {
                assert!(
                    log[position].acknowledged.before(self.clock_error) <= time,
                    "it has a later write"
                );
                assert!(ended >= time.before(SECOND), "it lacks an earlier write");
            }
        }
        let bump = backup.catalog().revision_bump(state.revision);
        Some((rebuilt, state, bump))
    }

    /// The backup cannot know of a cluster that has stored nothing.
    pub(super) fn check_bump(&self, revision: i64) {
        for (number, cluster) in self.clusters.iter().enumerate() {
            assert!(
                self.uploads(number).is_empty() || revision > cluster.state().revision,
                "the revision goes back for cluster {number}"
            );
        }
    }

    /// No other cluster has stored other data with this revision.
    fn check_is_only(&self, state: &State) {
        for (number, cluster) in self.clusters.iter().enumerate() {
            let mut uploads = self.uploads(number);
            uploads.retain(|it| it.exists);
            let has_it = uploads
                .iter()
                .any(|it| it.batch.kind == Kind::Snapshot && it.batch.revision <= state.revision)
                && uploads.iter().any(|it| it.batch.revision >= state.revision);
            let is_same = |entry: &Entry| {
                (entry.state.revision, &entry.state.keys) == (state.revision, &state.keys)
            };
            assert!(
                !has_it || cluster.origin.log.iter().any(is_same),
                "cluster {number} has other data"
            );
        }
    }

    /// Whatever else is stored is a part of the result's past, or an operator has replaced it after its last upload.
    fn check_latest(&self, chosen: usize, position: usize) {
        let past = &self.clusters[chosen].origin.log[..=position];
        for (number, cluster) in self.clusters.iter().enumerate() {
            let mut uploads = self.uploads(number);
            uploads.retain(|it| it.exists);
            let Some(index) =
                uploads.iter().map(|it| usize::try_from(it.batch.index).unwrap()).max()
            else {
                continue;
            };
            if past.starts_with(&cluster.origin.log[..index])
                || uploads.iter().all(|it| it.batch.kind == Kind::Changes)
            {
                continue;
            }
            assert_ne!(number, chosen, "a later state is stored");
            let last =
                uploads.iter().filter(|it| it.batch.kind == Kind::Changes).map(|it| it.time).max();
            let replaces = |other: usize| {
                let snapshot =
                    self.uploads(other).into_iter().find(|it| it.batch.kind == Kind::Snapshot);
                other != number
                    && self.clusters[other].origin.is_deliberate
                    && snapshot.is_none_or(|it| Some(it.time) >= last)
            };
            assert!((0..self.clusters.len()).any(replaces), "cluster {number} was passed over");
        }
    }

    /// Retention leaves a snapshot from which the beginning of the window can be restored.
    fn check_retention(&self) {
        let snapshots: Vec<Upload> =
            self.uploads(0).into_iter().filter(|it| it.batch.kind == Kind::Snapshot).collect();
        if self.clusters.len() == 1 && !self.has_lost_files {
            let is_kept = snapshots.iter().any(|it| it.exists && it.time <= self.window_start(0));
            assert!(is_kept || snapshots.is_empty(), "retention has deleted too much");
        }
    }

    async fn check_verify(&mut self) {
        let (backup, now) = (
            self.open(Scope::All).await.unwrap(),
            clock().after(self.pick(&[0, 0, 0, 0, 3600]) * SECOND),
        );
        let head = backup.catalog().head().ok().cloned();
        let verdict = backup
            .verify((now, Expectation::default()), &std::env::temp_dir(), &mut |_, _, _| ())
            .await;
        let is_good = verdict.as_ref().is_ok_and(crate::Verdict::is_good);
        self.count("verify", is_good);
        assert!(is_good || self.has_had_fault || now > clock(), "{verdict:?}");
        let Some(head) = head.filter(|_| is_good) else { return };
        assert_eq!(now, clock(), "it passes an hour after the end");
        let (chain, end) = head.end.unwrap();
        let cluster = self.writer(chain);
        let log = self.clusters[cluster].origin.log.clone();
        let revision_at = |time| {
            log.iter().rfind(|entry| entry.acknowledged <= time).unwrap_or(&log[0]).state.revision
        };
        assert!(end.revision >= revision_at(now.before(901 * SECOND)), "it is stale");
        for revision in revision_at(self.window_start(cluster))..=end.revision {
            assert!(
                self.ask(Scope::History(head.id), Target::Revision(revision)).await.is_some(),
                "verify has passed"
            );
        }
    }

    /// A list that succeeds has each revision of the period that lies between two stored files.
    async fn check_log(&mut self) {
        let number = self.below(self.clusters.len());
        let log = self.clusters[number].origin.log.clone();
        let mut ends = [self.pick(&log).acknowledged, self.pick(&log).acknowledged];
        ends.sort();
        let query = LogQuery {
            prefix: "".into(),
            period: ends[0].before(SECOND)..=ends[1].after(3 * SECOND),
        };
        let mut listed = BTreeSet::new();
        let visit = &mut |entry: LogEntry| {
            assert!(listed.insert((entry.revision, entry.history)), "{entry:?} is listed twice");
            ControlFlow::Continue(())
        };
        let is_complete = self.open(Scope::All).await.unwrap().log(&query, visit).await.is_ok();
        self.count("log", is_complete);
        assert!(is_complete || self.has_had_fault);
        let stored: BTreeSet<i64> = self
            .uploads(number)
            .iter()
            .filter(|it| it.exists)
            .map(|it| it.batch.revision)
            .collect();
        for pair in log
            .windows(2)
            .filter(|pair| is_complete && (ends[0]..=ends[1]).contains(&pair[1].acknowledged))
        {
            let revision = pair[1].state.revision;
            let is_due = revision > pair[0].state.revision
                && stored.first() < Some(&revision)
                && Some(&revision) <= stored.last();
            assert!(
                !is_due || listed.iter().any(|it| it.0 == revision),
                "{query:?} lacks revision {revision} of cluster {number}"
            );
        }
    }

    fn window_start(&self, cluster: usize) -> Time {
        let snapshot = self.uploads(cluster).into_iter().find(|it| it.batch.kind == Kind::Snapshot);
        let first = snapshot.map_or(self.clusters[cluster].began, |it| it.time);
        self.retention.map_or(first, |kept| first.max(clock().before(kept).after(11 * SECOND)))
    }

    fn count(&mut self, question: &'static str, is_answered: bool) {
        self.answers.entry(question).or_default()[usize::from(is_answered)] += 1;
    }

    fn writer(&self, chain: ChainName) -> usize {
        let name = chain.to_string();
        self.files.lock().uploads.iter().find(|(_, path, _)| path.starts_with(&name)).unwrap().0
    }

    fn uploads(&self, cluster: usize) -> Vec<Upload> {
        let files = self.files.lock();
        let own = files.uploads.iter().filter(|(writer, ..)| *writer == cluster);
        let uploads = own.filter_map(|(_, path, time)| {
            let name = FileName::parse(path.split_once('/')?.1).filter(|name| name.is_last)?;
            Some(Upload { batch: name.batch, time: *time, exists: files.stored.contains_key(path) })
        });
        uploads.collect()
    }
}

fn state(rebuilt: &Rebuilt) -> State {
    let pairs = rebuilt.records().map(|record| KeyValue::decode(record.unwrap()).unwrap());
    let leases = rebuilt
        .state
        .bucket(schema::LEASE)
        .map(|(id, _)| i64::from_be_bytes(id.try_into().unwrap()));
    State {
        revision: rebuilt.revision(),
        keys: pairs.map(|it| (it.key, it.value)).collect(),
        leases: leases.collect(),
    }
}
