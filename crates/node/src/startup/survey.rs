//! Whom a starting member asks, for how long, and what it keeps of the answers.
//! [`identity::Survey`] evaluates them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use identity::{
    Answers, Decision, Files, Identity, Outcome, Peers, Profile, Reaction, Reason, Recheck,
    Running, Settings, Survey, Surveyed, Unstarted, View,
};

use super::restart::Note;
use super::{PAUSE, Refused, Request, Startup};
use crate::{MemberRole, Stop};

/// The election timeouts for which a removed member looks for a successor. The successor is added
/// after the removal, and after an election if the member was the leader.
const REMOVED_TIMEOUTS: u32 = 3;
const REPLACED_TIMEOUTS: u32 = 30;
/// The election timeouts in which an operator who has deleted the files can stop the member.
pub(super) const VANISHED_TIMEOUTS: u32 = 30;
/// URLs that are asked although neither settings nor files name them. The oldest make room.
pub(super) const HEARD_MAX: usize = 64;

/// What other members have said so far.
#[derive(Debug, Default)]
pub(super) struct Heard {
    /// The URLs of callers, and of members that peers have listed.
    urls: Vec<String>,
    /// The callers that were added to the very cluster which this member would bootstrap.
    witnesses: BTreeSet<String>,
    pub(super) outcome: Outcome,
    pub(super) recheck: Recheck,
    /// For how long the process had been asking when it noticed that its files had vanished.
    vanished_at: Option<Duration>,
    /// The last answers, for people.
    pub(super) summary: String,
}

impl Startup {
    /// Adds the members that have tried to reach this one, by URL.
    pub fn add_callers(&mut self, callers: BTreeMap<String, Identity>) {
        let bootstrap = &self.config.bootstrap;
        let initial: Vec<Identity> =
            bootstrap.members.iter().filter_map(|it| bootstrap.identity(&it.name).ok()).collect();
        for (url, caller) in &callers {
            let is_added =
                initial.iter().any(|it| it.cluster == caller.cluster) && !initial.contains(caller);
            if is_added && self.heard.witnesses.len() < HEARD_MAX {
                self.heard.witnesses.insert(url.clone());
            }
        }
        self.hear_of(callers.into_keys().collect());
    }

    fn hear_of(&mut self, urls: Vec<String>) {
        let own = self.config.own_urls();
        for url in urls {
            if !own.contains(&url) && !self.heard.urls.contains(&url) {
                self.heard.urls.push(url);
            }
        }
        self.heard.urls.drain(..self.heard.urls.len().saturating_sub(HEARD_MAX));
    }

    /// Returns the URLs of the other members in files and settings.
    fn named(&self) -> Vec<String> {
        let initial = self.config.bootstrap.members.iter().flat_map(|it| &it.peer_urls);
        let (own, mut urls) = (self.config.own_urls(), Vec::new());
        let earlier = self.earlier.iter().flat_map(|it| &it.peers);
        for url in self.directory.peers().chain(earlier).chain(initial) {
            if !own.contains(url) && !urls.contains(url) {
                urls.push(url.clone());
            }
        }
        urls
    }

    /// Returns whether there is anybody to ask.
    pub fn knows_peers(&self) -> bool {
        !self.contacts().is_empty()
    }

    pub(super) fn contacts(&self) -> Vec<String> {
        let (own, mut urls) = (self.config.own_urls(), self.named());
        for url in self.directory.journal.claimants().iter().chain(&self.heard.urls) {
            if !own.contains(url) && !urls.contains(url) {
                urls.push(url.clone());
            }
        }
        urls
    }

    /// Takes the answers to [`Request::Survey`], after listening for callers for `elapsed`.
    pub fn surveyed(&mut self, answers: &Answers, elapsed: Duration) -> Result<(), Refused> {
        assert_eq!(self.decision, Decision::Ask, "only a survey has answers");
        self.evaluate(answers);
        let facts = self.facts();
        if facts.files == Files::Paused {
            return self.look_for_proof(answers);
        }
        if identity::notes_claim(facts) {
            self.note_claim()?;
        }
        if facts.files == Files::Vanished {
            // A survey without anybody to ask counts as endless.
            self.heard.vanished_at = Some(self.heard.vanished_at.unwrap_or(elapsed).min(elapsed));
        }
        let waited = elapsed.saturating_sub(self.heard.vanished_at.unwrap_or_default());
        let left = self.survey_time_min().saturating_sub(waited);
        let has_unasked = self.contacts().iter().any(|url| !answers.contains_key(url));
        if !left.is_zero() || (has_unasked && self.heard.urls.len() < HEARD_MAX) {
            let reason = (facts.files == Files::Vanished).then(|| self.explain(Reason::Vanished));
            self.pause = Some(Request::Wait(left.min(PAUSE), reason));
        }
        Ok(())
    }

    fn evaluate(&mut self, answers: &Answers) {
        self.learn_own_urls(answers);
        let stored = self.directory.stored();
        let (settings, named, witnesses) = (&self.settings(), &self.named(), &self.heard.witnesses);
        let claimants = self.directory.journal.claimants();
        self.heard.outcome =
            Survey { settings, stored, named, claimants, witnesses, answers }.evaluate();
        self.heard.summary = summary(answers);
        self.heard.recheck = Recheck::Stands;
        self.hear_of(self.heard.outcome.view.urls().cloned().collect());
        if let Some((member, own)) = stored.member.zip(self.directory.short_log()) {
            let [members, _] = &self.directory.evidence.memberships;
            self.heard.recheck = identity::recheck(member, &own, members, answers);
            let listed = self.heard.outcome.cluster.values().flat_map(View::urls);
            self.hear_of(listed.cloned().collect());
        }
    }

    /// Returns the peer URLs of each member with which the cluster would begin.
    pub(super) fn initial_members(&self) -> Vec<Vec<String>> {
        if self.directory.files == Files::Restored {
            self.directory.restored_members().map(|it| it.peer_urls.clone()).collect()
        } else {
            self.config.bootstrap.members.iter().map(|it| it.peer_urls.clone()).collect()
        }
    }

    fn settings(&self) -> Settings {
        let (config, stored) = (&self.config, self.directory.stored());
        let derived = match stored.member {
            Some(member) if stored.files == Files::Restored => {
                Identity { member, cluster: stored.lineage.cluster }
            }
            _ => config.bootstrap.identity(&config.name).unwrap_or_default(),
        };
        Settings {
            name: config.name.clone(),
            urls: config.own_urls(),
            initial: self.initial_members(),
            token: config.bootstrap.cluster_token.clone(),
            derived,
            first_start: config.repair.first_start,
            mode: config.repair.mode,
            is_replica: config.site.role == MemberRole::Replica,
        }
    }

    /// Returns for how long the member keeps asking before it acts on the present answers.
    fn survey_time_min(&self) -> Duration {
        let (timeout, outcome) = (self.config.raft.election_timeout(), &self.heard.outcome);
        match (self.directory.files, outcome.peers) {
            (Files::Vanished, Peers::KnownToQuorum) => VANISHED_TIMEOUTS * timeout,
            (_, Peers::Added | Peers::Reserved | Peers::KnownToQuorum | Peers::Forced) => {
                Duration::ZERO
            }
            (Files::Removed | Files::Vanished, _) => REMOVED_TIMEOUTS * timeout,
            (Files::Replaced, _) => REPLACED_TIMEOUTS * timeout,
            // Only a forced member asks with such files. One round is too few: another forced
            // member drops its connections between the survey and the opening of its data.
            (Files::Unchecked, _) => timeout,
            (Files::Empty | Files::Emptied | Files::Restored, peers)
                if peers.has_no_cluster() && outcome.cluster.is_empty() =>
            {
                self.config.repair.listen_time
            }
            _ => Duration::ZERO,
        }
    }

    /// Ends a pause with a verdict, if an answer proves that the member is a second cluster.
    fn look_for_proof(&mut self, answers: &Answers) -> Result<(), Refused> {
        let run = self.earlier.as_ref().expect("only a process that has run pauses");
        let evidence = &self.directory.evidence;
        let [members, _] = &evidence.memberships;
        let (history, marks) = (evidence.lineage.history, Some(evidence.marks));
        let view = View {
            cluster: evidence.lineage.cluster,
            members: members.clone(),
            // Nothing changes the list of a lone voter that does not run.
            is_confirmed: true,
            profile: Profile { history, marks, ..Profile::default() },
        };
        let paused = Running {
            member: run.owner.member,
            view: &view,
            name: &self.config.name,
            urls: &[],
            token: &self.config.bootstrap.cluster_token,
            has_served: true,
            has_writes: run.has_writes,
            is_following: false,
        };
        let others = answers.values().flatten().filter_map(Surveyed::view);
        if let Some(Reaction::Stop(other)) = paused.check_all(others) {
            let note = Note::of(&Stop::LeftBehind(other), None, run);
            run.note(&*self.disk, &self.config, members, note)?;
            self.read_again()?;
        }
        Ok(())
    }

    /// `member update` changes a member's URLs, and not its settings. A peer checks that the member
    /// is there before it helps.
    fn learn_own_urls(&mut self, answers: &Answers) {
        let mut urls: BTreeSet<String> = self.directory.own_urls().cloned().collect();
        let (known, derived) =
            (self.config.own_urls(), self.config.bootstrap.identity(&self.config.name).ok());
        for answer in answers.values().flatten() {
            if let Surveyed::Member(view) = answer
                && view.members.member_at(&known).is_none()
                && let Some(own) = derived.and_then(|it| view.moved(it, &self.config.name))
            {
                urls.extend(own.peer_urls.iter().cloned());
            }
        }
        urls.extend(known);
        urls.extend(self.earlier.iter().flat_map(|it| it.urls.clone()));
        self.config.repair.peer_urls = urls.into_iter().collect();
    }
}

fn summary(answers: &Answers) -> String {
    let lines = answers.iter().map(|(url, answer)| match answer {
        None => format!("{url}: it is down, or lacks its data"),
        Some(Surveyed::Unstarted(Unstarted { is_restored, was_claimed })) => format!(
            "{url}: it is {}{}",
            if *is_restored { "restored" } else { "empty" },
            if *was_claimed { ", and has met a cluster" } else { "" }
        ),
        Some(Surveyed::ShortLog(_)) => format!("{url}: its log has lost entries"),
        Some(Surveyed::Forcing(_)) => format!("{url}: it starts with --force-new-cluster"),
        Some(Surveyed::Member(view)) if view.is_confirmed => {
            format!("{url}: it serves cluster {:x}", view.cluster)
        }
        Some(Surveyed::Member(view)) => {
            format!("{url}: it has no quorum in cluster {:x}", view.cluster)
        }
    });
    lines.collect::<Vec<_>>().join("; ")
}
