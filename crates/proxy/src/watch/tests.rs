//! Fragments, history and a hub against a plain list of revisions, with breaks, compactions, evictions and slow clients.

use bytes::Bytes;
use machine::watch::{Body, Delivered};
use proptest::prelude::*;
use prost::Message as _;
use proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use proto::mvccpb::{Event, KeyValue};

use super::changes::{Assembly, Update};
use super::history::{Chunk, History};
use super::*;

const KEYS: [&str; 4] = ["n/a", "n/b", "n/c", "other"];
const HISTORY_BYTES: usize = 4000;

#[derive(Debug, Clone)]
enum Step {
    /// Changes the keys whose bits are set.
    Write(u8),
    /// The feed receives so many events.
    Receive(usize),
    Break,
    Compact(i64),
    Publish,
    CatchUp,
    Watch {
        key: usize,
        back: i64,
    },
    Read,
}

fn steps() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => (1..16_u8).prop_map(Step::Write),
        8 => (1..6_usize).prop_map(Step::Receive),
        1 => Just(Step::Break),
        1 => (0..20_i64).prop_map(Step::Compact),
        3 => Just(Step::Publish),
        3 => Just(Step::CatchUp),
        2 => (0..3_usize, -2..20_i64).prop_map(|(key, back)| Step::Watch { key, back }),
        2 => Just(Step::Read),
    ]
}

struct Watcher {
    key: &'static str,
    from: i64,
    events: Vec<Delivered>,
    compacted: Option<i64>,
}

struct World {
    /// The member's.
    events: Vec<Event>,
    current: i64,
    compacted: i64,
    /// With the position of its next event.
    feed: (Assembly, usize),
    fed: i64,
    history: History,
    hub: Hub,
    stream: StreamId,
    watchers: Vec<Watcher>,
}

fn kv(event: &Event) -> &KeyValue {
    event.kv.as_ref().unwrap()
}

fn watch(events: &[Event], from: i64, to: i64) -> (Assembly, usize) {
    (
        Assembly::new("n/".into(), from, to),
        events.partition_point(|event| kv(event).mod_revision < from),
    )
}

/// Sends up to `count` events, which may end within a revision.
fn send(
    events: &[Event],
    (assembly, next): &mut (Assembly, usize),
    count: usize,
) -> Option<Arc<Chunk>> {
    let sent = events[*next..events.len().min(*next + count)].to_vec();
    *next += sent.len();
    match assembly
        .add(WatchResponse {
            events: sent,
            fragment: *next < events.len(),
            ..WatchResponse::default()
        })
        .unwrap()?
    {
        Update::Chunk(chunk) => Some(Arc::new(chunk)),
        other => panic!("{other:?}"),
    }
}

impl World {
    fn new() -> Self {
        let mut hub = Hub::new(Options { queue_answers_max: 4, ..hub_options() }, 1);
        let (stream, feed, history) =
            (hub.open_stream(), watch(&[], 2, i64::MAX), History::new(HISTORY_BYTES));
        Self {
            events: Vec::new(),
            current: 1,
            compacted: -1,
            feed,
            fed: 1,
            history,
            hub,
            stream,
            watchers: Vec::new(),
        }
    }

    fn step(&mut self, step: &Step) {
        match *step {
            Step::Write(bits) => {
                self.current += 1;
                for (_, key) in KEYS.into_iter().enumerate().filter(|(bit, _)| bits >> bit & 1 == 1)
                {
                    let prev_kv =
                        self.events.iter().map(kv).rfind(|record| record.key == key).cloned();
                    let record = KeyValue {
                        key: key.into(),
                        mod_revision: self.current,
                        ..KeyValue::default()
                    };
                    self.events.push(Event {
                        r#type: i32::from(bits % 3 == 0),
                        kv: Some(record),
                        prev_kv,
                    });
                }
            }
            Step::Receive(count) => {
                if let Some(chunk) = send(&self.events, &mut self.feed, count) {
                    self.fed = chunk.batch.last();
                    self.history.add(chunk);
                }
            }
            Step::Break => {
                self.history = History::new(HISTORY_BYTES);
                if self.fed + 1 < self.compacted {
                    self.history.note_compaction(self.compacted);
                    self.fed = self.current;
                }
                self.feed = watch(&self.events, self.fed + 1, i64::MAX);
            }
            Step::Compact(back) => self.compacted = self.compacted.max(self.current - back),
            Step::Publish if self.hub.revision() < self.fed => {
                View::publish(self.history.find(self.hub.revision() + 1, self.fed), &mut self.hub)
            }
            Step::Publish => {}
            Step::CatchUp => self.catch_up(),
            Step::Watch { key, back } => {
                let (key, from) = (KEYS[key], (self.current - back).max(2));
                let request = WatchCreateRequest {
                    key: key[2..].into(),
                    start_revision: from,
                    prev_kv: true,
                    ..WatchCreateRequest::default()
                };
                self.hub.create(self.stream, &request, &View::at(self.current));
                self.watchers.push(Watcher { key, from, events: Vec::new(), compacted: None });
            }
            Step::Read => {
                while let Some(answer) = self.hub.next_answer(self.stream) {
                    let watcher = &mut self.watchers[usize::try_from(answer.watch_id).unwrap()];
                    watcher.events.extend_from_slice(answer.events());
                    if let Body::Compacted { revision } = answer.body {
                        watcher.compacted = Some(revision);
                    }
                }
            }
        }
    }

    fn catch_up(&mut self) {
        let Some(catch_up) = self.hub.next_catch_up() else { return };
        let mut chunks = Vec::new();
        if let Some(from) = catch_up.first_needed(self.history.compacted()) {
            match self.history.find(from, self.fed) {
                Ok(found) => chunks = found,
                Err(_) if from < self.compacted => self.history.note_compaction(self.compacted),
                Err(gap_end) => {
                    chunks.extend(send(&self.events, &mut watch(&self.events, from, gap_end), 9));
                    self.history.add(Arc::clone(&chunks[0]));
                }
            }
        }
        let view =
            View { current: self.hub.revision(), compacted: self.history.compacted(), chunks };
        self.hub.finish_catch_up(catch_up.run(&view), &view).unwrap();
    }

    fn check(&self, watcher: &Watcher) {
        let seen = |record: &KeyValue| {
            Bytes::from(KeyValue { key: record.key.slice(2..), ..record.clone() }.encode_to_vec())
        };
        let mut expected = self
            .events
            .iter()
            .filter(|event| kv(event).key == watcher.key && kv(event).mod_revision >= watcher.from);
        for got in &watcher.events {
            let event = expected.next().expect("no event comes twice");
            assert_eq!((got.is_delete, &got.record), (event.r#type == 1, &seen(kv(event))));
            if kv(event).mod_revision > self.compacted {
                assert_eq!(got.previous, event.prev_kv.as_ref().map(seen));
            }
        }
        match watcher.compacted {
            Some(revision) => assert!(watcher.from < revision && revision <= self.compacted),
            None => assert_eq!(expected.next(), None, "no event is lost"),
        }
    }
}

proptest! {
    #[test]
    fn watchers_get_every_event_once_and_in_order(steps in prop::collection::vec(steps(), 0..200)) {
        let mut world = World::new();
        let settle = [Step::Receive(1000), Step::Publish, Step::CatchUp, Step::Read];
        steps.iter().chain(settle.iter().cycle().take(4000)).for_each(|step| world.step(step));
        world.watchers.iter().for_each(|watcher| world.check(watcher));
    }
}

#[test]
fn only_a_new_value_of_its_key_switches_authentication_of_v2() {
    let record = |value: &'static str| {
        let record = KeyValue { value: value.into(), ..KeyValue::default() };
        Bytes::from(record.encode_to_vec())
    };
    for (previous, switches) in [(None, false), (Some("off"), false), (Some("on"), true)] {
        let change = history::Change {
            revision: 2,
            kind: proto::mvccpb::event::EventType::Put,
            key: rpc::api::V2_AUTH_KEY,
            record: record("off"),
            previous: previous.map(record),
        };
        assert_eq!(Chunk::new(2, 2, vec![change]).switches_v2_auth(), switches);
    }
}
