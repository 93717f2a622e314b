//! Translates the small values of the world into those of the real functions, and calls them.
//! The functions are pure, and most questions come up many times, so the results are remembered.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::LazyLock;

use hashbrown::HashMap;
use machine::membership::{Member, Membership, initial_member_id, self_promoting_id};
use machine::{History, Marks};

use super::world::{ALL, Flags, HOSTS, Hosts, List, Token};
use crate::planted::{self, Planted};
use crate::{
    Answers, AutoRepair, Decision, Facts, Files, FirstStart, Force, Identity, Lineage, LogEnd,
    LogStatus, Profile, Promotion, Reaction, Running, Settings, ShortLog, Stored, Survey, Surveyed,
    Unstarted, View,
};

const WRONG_URL: &str = "http://localhost:2380";

thread_local! {
    static DECISIONS: RefCell<HashMap<Asked, Decided>> = RefCell::default();
    static REACTIONS: RefCell<HashMap<Comparison, Option<Reaction>>> = RefCell::default();
}

/// Plants a fault for this thread, and forgets the results without it.
pub(super) fn plant(fault: Option<Planted>) {
    planted::plant(fault);
    forget();
}

pub(super) fn forget() {
    drop((DECISIONS.take(), REACTIONS.take()));
}

/// What a host shows to others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Shown {
    pub(super) list: List,
    pub(super) history: History,
    pub(super) marks: Option<Marks>,
    pub(super) promoted_from: Option<u8>,
    pub(super) is_confirmed: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Answer {
    Silence,
    Unstarted(Unstarted),
    ShortLog(Shown),
    Member(Shown),
}

/// All that the decision of a start depends on.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Asked {
    pub(super) host: usize,
    pub(super) flags: Flags,
    pub(super) mode: AutoRepair,
    pub(super) force: Force,
    pub(super) files: Files,
    pub(super) id: u8,
    pub(super) cluster: u8,
    pub(super) history: History,
    pub(super) was_claimed: bool,
    pub(super) has_silent_witness: bool,
    pub(super) named: Hosts,
    pub(super) claimants: Hosts,
    pub(super) answers: [Option<Answer>; HOSTS],
    pub(super) list: List,
    /// The last index of each host.
    pub(super) indexes: [u8; HOSTS],
    /// What each host remembers of this member's log.
    pub(super) acknowledged: [u8; HOSTS],
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Decided {
    pub(super) decision: Decision,
    /// The host whose view the member goes by.
    pub(super) peer: Option<usize>,
    pub(super) notes_claim: bool,
    pub(super) claimants: Hosts,
}

impl Asked {
    pub(super) fn decide(&self) -> Decided {
        DECISIONS.with_borrow_mut(|known| *known.entry(*self).or_insert_with(|| self.evaluate()))
    }

    fn evaluate(&self) -> Decided {
        let (settings, answers) = (&self.settings(), &self.answers());
        let lineage = Lineage { cluster: self.cluster.into(), history: self.history };
        let member = (self.id != 0).then(|| real_id(self.id));
        let stored = Stored { files: self.files, member, lineage, ..Stored::default() };
        let named: &Vec<String> = &self.named.iter().map(url).collect();
        let claimants: &Vec<String> = &self.claimants.iter().map(url).collect();
        let witnesses = &BTreeSet::from([WRONG_URL.to_owned()]);
        let outcome = Survey { settings, stored, named, claimants, witnesses, answers }.evaluate();
        let mut facts = Facts {
            mode: self.mode,
            first_start: settings.first_start,
            is_alone: self.flags.initial.len() <= 1,
            force: self.force,
            files: self.files,
            peers: outcome.peers,
            was_claimed: self.was_claimed,
            ..Facts::default()
        };
        if self.files == Files::EntriesLost {
            let own = ShortLog { lineage, log: self.log_of(self.host) };
            facts.recheck = crate::recheck(real_id(self.id), &own, &self.list.own(), answers);
        }
        let is_chosen = |it: &View| {
            it.is_confirmed == outcome.view.is_confirmed && it.members == outcome.view.members
        };
        Decided {
            decision: crate::decide(facts),
            peer: (0..HOSTS).find(|peer| outcome.cluster.get(&url(*peer)).is_some_and(is_chosen)),
            notes_claim: crate::notes_claim(facts),
            claimants: ALL.filter(|peer| outcome.claimants.contains(&url(peer))),
        }
    }

    fn settings(&self) -> Settings {
        let Self { flags, host, mode, .. } = *self;
        let member = real_id(flags.derived_id(host));
        Settings {
            name: name(host),
            urls: vec![url(host)],
            initial: flags.initial.iter().map(|peer| vec![url(peer)]).collect(),
            token: flags.token.text().to_owned(),
            derived: Identity { member, cluster: flags.derived_cluster().into() },
            first_start: if flags.is_existing { FirstStart::Joins } else { FirstStart::Forms },
            mode,
            is_replica: flags.is_replica,
        }
    }

    fn answers(&self) -> Answers {
        let mut answers = Answers::new();
        for (peer, answer) in self.answers.iter().enumerate() {
            let surveyed = match answer {
                None => continue,
                Some(Answer::Silence) => None,
                Some(Answer::Unstarted(peer)) => Some(Surveyed::Unstarted(*peer)),
                Some(Answer::ShortLog(shown)) => {
                    let lineage = shown.view().lineage();
                    Some(Surveyed::ShortLog(ShortLog { lineage, log: self.log_of(peer) }))
                }
                Some(Answer::Member(shown)) => {
                    let mut view = shown.view();
                    view.profile.log = shown.marks.map(|_| self.log_of(peer));
                    Some(Surveyed::Member(Box::new(view)))
                }
            };
            answers.insert(url(peer), surveyed);
        }
        if self.has_silent_witness {
            answers.insert(WRONG_URL.to_owned(), None);
        }
        answers
    }

    fn log_of(&self, host: usize) -> LogStatus {
        let acknowledged = [(real_id(self.id), self.acknowledged[host].into())].into();
        let end = LogEnd { term: 0, index: self.indexes[host].into() };
        LogStatus { term: 0, end, acknowledged }
    }
}

/// All that the reaction of a running member depends on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Comparison {
    pub(super) id: u8,
    pub(super) own: Shown,
    pub(super) token: Token,
    pub(super) has_served: bool,
    pub(super) has_writes: bool,
    pub(super) is_following: bool,
    pub(super) other: Shown,
}

impl Comparison {
    pub(super) fn reaction(self) -> Option<Reaction> {
        let Self { id, own, token, has_served, has_writes, is_following, other } = self;
        let check = || {
            let view = &View { members: own.list.own(), ..own.view() };
            let (member, token) = (real_id(id), token.text());
            let (name, urls) = ("", &[]);
            let running =
                Running { member, view, name, urls, token, has_served, has_writes, is_following };
            running.check(&other.view())
        };
        REACTIONS.with_borrow_mut(|known| known.entry(self).or_insert_with(check).clone())
    }
}

impl Shown {
    fn view(&self) -> View {
        let Self { list, history, marks, promoted_from, is_confirmed } = *self;
        let promotion =
            promoted_from.map(|old| Promotion { old_cluster: old.into(), revision_bump: 0 });
        let profile = Profile { history, marks, promotion, ..Profile::default() };
        View { cluster: list.cluster.into(), members: list.sent(), is_confirmed, profile }
    }
}

impl List {
    /// A response to `/members` has no removed IDs.
    fn sent(&self) -> Membership {
        Membership::of(self.members.iter().map(|host| {
            let has_name = self.started.has(host) || self.ids[host] <= Flags::DERIVED_ID_MAX;
            Member {
                id: real_id(self.ids[host]),
                peer_urls: vec![url(host)],
                is_learner: !self.voters.has(host),
                name: if has_name { name(host) } else { String::new() },
                client_urls: self.started.has(host).then(|| url(host)).into_iter().collect(),
            }
        }))
    }

    fn own(&self) -> Membership {
        self.sent().with_removed((0..128).filter(|id| self.has_removed(*id)).map(real_id))
    }
}

fn name(host: usize) -> String {
    format!("m{}", host + 1)
}

fn url(host: usize) -> String {
    format!("http://m{}:2380", host + 1)
}

fn real_id(id: u8) -> u64 {
    static DERIVED: LazyLock<Vec<u64>> = LazyLock::new(|| {
        let ids = |token: Token| {
            ALL.iter().map(move |host| initial_member_id(&[url(host)], token.text()))
        };
        std::iter::once(0).chain(Token::ALL.into_iter().flat_map(ids)).collect()
    });
    match DERIVED.get(usize::from(id)) {
        Some(derived) => *derived,
        None if id % 2 == 1 => self_promoting_id(u64::from(id) << 32),
        None => id.into(),
    }
}
