//! `cargo xtask mixed --auth N`: random requests of the Auth service, and writes with and without the right to them, while each
//! member leads in turn. `HashKV` and the auth buckets have to be equal at all members, also after a restart and at members that
//! joined later.
//!
//! Members make JSON web tokens here, which name the auth revision they were made at: an old token gives entries with an old
//! revision.

pub(super) mod requests;

use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use lab::buckets;
use lab::cluster::{Cluster, Member, Software};
use lab::hashes::{self, Named};
use lab::logs;
use lab::network::Network;
use lab::random::Random;
use lab::workspace;
use proto::etcdserverpb::{LeaseGrantRequest, PutRequest, RangeRequest};
use rustix::process::Signal;

use self::requests::{Avoided, Client, Counts, with_token};
use super::{MEMBERS, Plan};

/// Members that join at the end: one of ours, and an etcd.
const JOINING: usize = 2;
/// Clients that send requests at the same time.
const CLIENTS: u64 = 4;
/// Each member leads this often.
const ROUNDS: usize = 3;
/// Leases that expire in each phase, with a key each.
const LEASES: i64 = 20;
/// How long they live, and how long their revocation may take.
const LEASE_TTL: i64 = 2;
const REVOKE_TIMEOUT: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(100);

pub(super) async fn check_in(plan: &Plan, requests: u64, directory: &Path) -> Result<()> {
    let (ours, etcd) = (Software::of(&plan.ours)?, plan.other()?);
    let network = Network::loopback(MEMBERS + JOINING);
    let mut cluster = Cluster::new(network, directory, Some(super::ENTRIES_KEPT));
    if plan.has_tls {
        cluster.use_peer_tls(MEMBERS + JOINING)?;
    }
    let secret = directory.join("secret");
    std::fs::write(&secret, "secret")?;
    cluster.flags = vec![
        "--bcrypt-cost=4".to_owned(),
        format!("--auth-token=jwt,sign-method=HS256,ttl=1h,priv-key={}", secret.display()),
    ];
    for number in 0..MEMBERS {
        cluster.add(if number < plan.ours_count { &ours } else { &etcd })?;
    }
    let count = plan.ours_count;
    let about =
        format!("{count} × ours, {} × {}, seed {}", MEMBERS - count, etcd.name(), plan.seed);
    workspace::say(&about);
    cluster.start().await?;
    let started = Instant::now();
    let mut run = Run { cluster, counts: Rc::default(), seed: plan.seed, pairs: 0, compared: 0 };
    let outcome = run.go(requests, &ours, &etcd).await;
    run.counts.print();
    workspace::say(&format!(
        "{about}, {} s: {} comparisons of HashKV and of the auth buckets ({} pairs at the end)",
        started.elapsed().as_secs(),
        run.compared,
        run.pairs
    ));
    outcome?;
    run.check_logs()
}

struct Run {
    cluster: Cluster,
    counts: Rc<Counts>,
    seed: u64,
    /// Pairs in the auth buckets when they were compared last.
    pairs: usize,
    compared: u64,
}

impl Run {
    async fn go(&mut self, requests: u64, ours: &Rc<Software>, etcd: &Rc<Software>) -> Result<()> {
        // A tenth is left for the time after the restart, and one for that with more members.
        let phases = ROUNDS * MEMBERS;
        let share = requests.div_ceil(phases as u64 + 2);
        for phase in 0..phases {
            self.phase(phase % MEMBERS, share).await?;
        }
        self.restart().await.context("after a restart with authentication enabled")?;
        self.phase(0, share).await?;
        for software in [ours, etcd] {
            self.join(software).await?;
        }
        self.phase(MEMBERS, share).await
    }

    /// Sends `requests` while the member `leader` leads, and compares.
    async fn phase(&mut self, leader: usize, requests: u64) -> Result<()> {
        self.cluster.lead(leader).await?;
        let title = self.cluster.members[leader].title();
        let mut root = self.client();
        root.enable().await?;
        self.let_leases_expire(&mut root).await.with_context(|| format!("{title} leads"))?;
        let clients = (0..CLIENTS).map(|_| self.client());
        let mut running = tokio::task::JoinSet::new();
        for mut client in clients.collect::<Vec<_>>() {
            running.spawn_local(async move { client.send_random(requests / CLIENTS + 1).await });
        }
        while let Some(sent) = running.join_next().await {
            sent?;
        }
        self.cluster.check_processes()?;
        root.disable().await?;
        self.compare().await.with_context(|| format!("{title} leads"))?;
        workspace::say(&format!("{title} leads: {}; all equal", self.counts.summary()));
        Ok(())
    }

    fn client(&mut self) -> Client {
        self.seed += 1;
        let members = &self.cluster.members;
        let apis = members.iter().map(|member| member.api.clone()).collect();
        let is_before = |member: &Member, release: &str| {
            !member.software.is_ours && &*member.software.release < release
        };
        let avoided = Avoided {
            // They execute a transaction with a forbidden range everywhere but where the client waits. Ours refuse it before they get it.
            ranges_at: (0..members.len())
                .filter(|number| is_before(&members[*number], "3.7"))
                .collect(),
            // Until about 200 ms later, they can take an old record of a user for the current one.
            quick_user_changes: members.iter().any(|member| is_before(member, "3.6")),
        };
        Client::new(apis, Rc::clone(&self.counts), Random::new(self.seed)).avoiding(avoided)
    }

    /// Expired leases lose their keys without a request: the leader revokes them as root.
    async fn let_leases_expire(&self, root: &mut Client) -> Result<()> {
        let (api, token) = (root.member(), root.root().await?);
        let token = Some(&*token);
        for id in 1..=LEASES {
            let grant = LeaseGrantRequest { id: id << 32, ttl: LEASE_TTL };
            api.call(api.lease().lease_grant(with_token(grant, token))).await?;
            let key = format!("leased/{id}").into();
            let put = PutRequest { key, lease: id << 32, ..PutRequest::default() };
            api.call(api.kv().put(with_token(put, token))).await?;
        }
        let (key, range_end) = ("leased/".into(), "leased0".into());
        let range = RangeRequest { key, range_end, ..RangeRequest::default() };
        let deadline = Instant::now() + REVOKE_TIMEOUT;
        loop {
            let left = api.call(api.kv().range(with_token(range.clone(), token))).await?.count;
            if left == 0 {
                return Ok(());
            }
            ensure!(Instant::now() < deadline, "{left} keys of expired leases are still there");
            tokio::time::sleep(PAUSE).await;
        }
    }

    fn named(&self) -> Vec<Named> {
        let members = self.cluster.members.iter();
        members.map(|member| (member.title(), member.api.clone())).collect()
    }

    async fn compare(&mut self) -> Result<()> {
        self.cluster.wait_until_healthy().await?;
        let (named, deadline) = (self.named(), Instant::now() + REVOKE_TIMEOUT);
        while hashes::compare(&named, None).await?.unwrap_or_default().members < named.len() {
            ensure!(Instant::now() < deadline, "no revision in common");
            tokio::time::sleep(PAUSE).await;
        }
        self.pairs = buckets::compare(&named).await?;
        self.compared += 1;
        Ok(())
    }

    /// Kills all members while authentication is enabled, and starts them again.
    async fn restart(&mut self) -> Result<()> {
        let mut root = self.client();
        root.enable().await?;
        for number in self.cluster.running() {
            self.cluster.signal(number, Signal::KILL)?;
        }
        for number in self.cluster.running() {
            self.cluster.kill(number).await?;
        }
        for number in 0..self.cluster.members.len() {
            self.cluster.rerun(number)?;
        }
        root.disable().await?;
        self.compare().await?;
        workspace::say(
            "all members killed and started again with authentication enabled: all equal",
        );
        Ok(())
    }

    async fn join(&mut self, software: &Rc<Software>) -> Result<()> {
        let mut present = self.cluster.running();
        let through = self.cluster.members[present[0]].api.clone();
        let new = self.cluster.add(software)?;
        let url = self.cluster.peer_url(new);
        let deadline = Instant::now() + REVOKE_TIMEOUT;
        while let Err(status) = through.add_member(&url).await {
            // Members that have just started do not count as connected yet.
            ensure!(Instant::now() < deadline, "adding a member: {status}");
            tokio::time::sleep(PAUSE).await;
        }
        present.push(new);
        self.cluster.run(new, &present, "existing")?;
        self.compare().await?;
        let member = &self.cluster.members[new];
        let snapshots = logs::snapshots_installed(&member.log);
        workspace::say(&format!("{} joined ({snapshots} snapshots): all equal", member.title()));
        Ok(())
    }

    /// Fails if a member has panicked. The requests cause all other errors on purpose.
    fn check_logs(&self) -> Result<()> {
        for member in &self.cluster.members {
            let problems = logs::problems(&member.log)?;
            let bad = problems.keys().find(|problem| !problem.starts_with("error:"));
            if let Some(bad) = bad {
                bail!("{} logs: {bad}", member.title());
            }
        }
        Ok(())
    }
}
