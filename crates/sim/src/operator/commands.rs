//! What an operator can do to a machine, and the commands that change the members.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use machine::membership::Member;
use node::{FirstStart, InitialMember};
use prost::Message;
use proto::etcdserverpb::{MemberAddRequest, MemberPromoteRequest, MemberRemoveRequest};
use rpc::Caller;
use rpc::api::method::Method;

use super::checks::{Split, TICKS_MAX};
use super::writes::has;
use super::{MACHINES, Operator};
use crate::check::Violation;
use crate::repair::harm::{self, Files};

/// Ticks for one call, and between two attempts.
const CALL_TICKS: u64 = 100;
const RETRY_TICKS: u64 = 10;

impl Operator<'_> {
    pub(super) fn start(&mut self, machine: usize) {
        self.supervisor.held.remove(&machine);
        self.supervisor.troubles.remove(&machine);
        if self.members().contains(&machine) {
            self.addresses.insert(machine);
        }
    }

    pub(super) fn stop(&mut self, machine: usize) {
        self.supervisor.end(machine);
        self.supervisor.held.insert(machine);
        self.split.forget(machine);
    }

    /// Starts a machine with `--force-new-cluster`. The flag counts a second time only after a
    /// start without it, as the runbook says.
    pub(super) fn start_forced(&mut self, machine: usize) -> Result<(), Violation> {
        self.stop(machine);
        if !self.forced.insert(machine) {
            self.config(machine).forces_new_cluster = false;
            self.start(machine);
            self.until(TICKS_MAX, |it| it.process(machine).is_some())?;
            self.stop(machine);
        }
        self.config(machine).forces_new_cluster = true;
        self.start(machine);
        Ok(())
    }

    /// Stops a machine for good, and takes its address from the clients. It keeps its files.
    pub(super) fn retire(&mut self, machine: usize) {
        self.stop(machine);
        self.voters.remove(&machine);
        self.replicas.remove(&machine);
        self.addresses.remove(&machine);
    }

    /// Lets `machines` reach only each other.
    pub(super) fn cut_off(&mut self, machines: BTreeSet<usize>) {
        self.supervisor.cluster.note(|| format!("cut off: {machines:?}"));
        (self.supervisor.cluster.apart, self.split) = (machines, Split::default());
    }

    pub(super) fn files(&self, machine: usize) -> Result<Files, Violation> {
        harm::read(&self.supervisor.cluster.members[machine])
            .map_err(|error| Violation(error.to_string()))
    }

    /// Stops a machine, gives it a volume with `files`, and returns those of the former one.
    pub(super) fn mount(&mut self, machine: usize, files: &Files) -> Result<Files, Violation> {
        self.stop(machine);
        self.check_strays()?;
        self.supervisor
            .cluster
            .note(|| format!("{machine} gets a volume with {} files", files.len()));
        let former = self.files(machine)?;
        harm::write(&mut self.supervisor.cluster.members[machine], files)
            .map_err(|error| Violation(error.to_string()))?;
        Ok(former)
    }

    /// Waits until a member's database has all writes so far.
    pub(super) fn await_commit(&mut self, machine: usize) -> Result<(), Violation> {
        let applied = self
            .members()
            .into_iter()
            .filter_map(|it| Some(self.process(it)?.node.status().applied_index()))
            .max();
        self.until(TICKS_MAX, |it| {
            it.process(machine).map(|it| it.node.reader().durable_index()) >= applied
        })
        .map(drop)
    }

    /// Sets `--initial-cluster` and `--initial-cluster-state`.
    pub(super) fn name_members(
        &mut self,
        machine: usize,
        members: &BTreeSet<usize>,
        state: FirstStart,
    ) {
        let initial = |other: usize| InitialMember {
            name: self.blank[other].name.clone(),
            peer_urls: self.blank[other].repair.peer_urls.clone(),
        };
        let members = (members | &[machine].into()).into_iter().map(initial).collect();
        let config = self.config(machine);
        (config.bootstrap.members, config.repair.first_start) = (members, state);
    }

    /// Returns the leader of the operator's cluster.
    pub(super) fn endpoint(&self) -> Option<usize> {
        let last = self.supervisor.cluster.clients.kept.last()?;
        let leads = |machine: &usize| {
            self.process(*machine).is_some_and(|it| it.node.status().is_leader() && has(it, last))
        };
        self.addresses.iter().copied().find(leads)
    }

    /// Returns what the leader lists at a machine's URL.
    pub(super) fn entry(&self, machine: usize) -> Option<Member> {
        let list = self.process(self.endpoint()?)?.node.machine().membership();
        list.member_at(&self.blank[machine].repair.peer_urls).cloned()
    }

    pub(super) fn listed(&self) -> BTreeSet<usize> {
        (0..MACHINES).filter(|machine| self.entry(*machine).is_some()).collect()
    }

    /// Returns the response, unless the call fails.
    pub(super) fn call<R: Message + Default>(
        &mut self,
        machine: usize,
        method: Method,
        request: &impl Message,
    ) -> Result<Option<R>, Violation> {
        let (answer, message) = (Rc::new(RefCell::new(None)), request.encode_to_vec().into());
        if let Some(process) = self.process(machine) {
            let answer = Rc::clone(&answer);
            process.serving.start(0, |services| async move {
                let response = async {
                    services.unary(method, &Caller::default(), message).await?.into_message().await
                };
                answer.replace(Some(response.await));
            });
        }
        self.tick()?;
        self.until(CALL_TICKS, |_| Rc::strong_count(&answer) == 1)?;
        let answer = answer.take();
        if method != Method::StandbyStatus {
            let outcome = answer.as_ref().map(|it| it.as_ref().map(drop));
            self.supervisor.cluster.note(|| format!("{method:?} at {machine}: {outcome:?}"));
        }
        Ok(answer.and_then(|message| R::decode(message.ok()?).ok()))
    }

    /// Repeats a change of the members while `request` makes one of the machine's entry. Returns the machines that are listed
    /// then.
    fn change<M: Message>(
        &mut self,
        machine: usize,
        method: Method,
        request: impl Fn(Option<Member>) -> Option<M>,
    ) -> Result<BTreeSet<usize>, Violation> {
        for _ in 0..TICKS_MAX / RETRY_TICKS {
            if let Some(leader) = self.endpoint() {
                let Some(request) = request(self.entry(machine)) else { return Ok(self.listed()) };
                let listed = self.listed();
                if self.call::<()>(leader, method, &request)?.is_some() {
                    return Ok(listed);
                }
            }
            self.wait(RETRY_TICKS)?;
        }
        Err(Violation(format!(
            "no way out: {method:?} of {machine} keeps failing: {}",
            self.describe()
        )))
    }

    pub(super) fn remove(&mut self, machine: usize) -> Result<(), Violation> {
        self.change(machine, Method::MemberRemove, |entry| {
            Some(MemberRemoveRequest { id: entry?.id })
        })
        .map(drop)
    }

    pub(super) fn order_replacement(&mut self, machine: usize) -> Result<(), Violation> {
        let request = |entry: Option<Member>| {
            Some(MemberRemoveRequest { id: entry.filter(Member::has_started)?.id })
        };
        self.change(machine, Method::MemberReplace, request).map(drop)
    }

    /// Runs `member add` for an empty machine, and gives it the settings that the command prints.
    pub(super) fn announce(
        &mut self,
        machine: usize,
        method: Method,
        is_learner: bool,
    ) -> Result<(), Violation> {
        self.mount(machine, &Files::new())?;
        let mut config = self.blank[machine].clone();
        let request = MemberAddRequest { peer_urls: config.repair.peer_urls.clone(), is_learner };
        let listed =
            self.change(machine, method, |entry| entry.is_none().then(|| request.clone()))?;
        if self.replicas.contains(&machine) {
            config = crate::sites::replica(config);
            if self.rng.chance(50) {
                // Its settings are not those of the voters.
                (config.machine.learners_max, config.machine.quota_bytes) = (1, 200);
            }
        }
        *self.config(machine) = config;
        self.name_members(machine, &listed, FirstStart::Joins);
        Ok(())
    }

    /// Adds a machine in one of the ways of the manual, and starts it.
    pub(super) fn add(&mut self, machine: usize) -> Result<(), Violation> {
        let is_replica = self.replicas.contains(&machine);
        let (voter, learner) = ((Method::MemberAdd, false), (Method::MemberAdd, true));
        let way = if is_replica {
            learner
        } else {
            self.rng.pick(&[voter, voter, learner, learner, (Method::MemberAddPromoting, true)])
        };
        self.announce(machine, way.0, way.1)?;
        self.start(machine);
        self.until(TICKS_MAX, |it| it.is_ready(machine))?;
        if way == learner && !is_replica {
            let request = |entry: Option<Member>| {
                Some(MemberPromoteRequest { id: entry.filter(|it| it.is_learner)?.id })
            };
            self.change(machine, Method::MemberPromote, request)?;
        }
        Ok(())
    }
}
