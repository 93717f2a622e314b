//! The settings of the services.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use machine::Author;
use rpc::api::status::Status;
use rpc::budget::Budget;

use crate::queues::Queues;

/// Bounds on what clients may ask for; nearly all are flags.
#[derive(Debug, Clone)]
pub struct Options {
    /// Largest encoded log request (`--max-request-bytes`).
    pub request_bytes_max: usize,
    /// Operations in a transaction (`--max-txn-ops`).
    pub txn_ops_max: usize,
    /// Bounds of each thread's watch hub; `queue_bytes_max` is `--watch-buffer-bytes`.
    pub watch: machine::watch::Options,
    /// Time between periodic progress notifications (`--watch-progress-notify-interval`).
    pub watch_progress_interval: Duration,
    /// Time without a leader before an election (`--election-timeout`).
    pub election_timeout: Duration,
    /// Time after which a request without an outcome fails.
    pub request_timeout: Duration,
    /// Bytes of responses that are held until clients take them, of all connections together
    /// (`--answer-memory-bytes`). This is the member's own share.
    pub responses: Budget,
    /// Where calls wait for their turn.
    pub queues: Arc<Queues>,
    /// Threads of each serving thread's own pool for blocking work.
    pub blocking_threads_max: usize,
    /// An apply or a read that takes longer is logged (`--warning-apply-duration`).
    pub slow_apply: Duration,
    /// A unary call that takes longer is logged (`--warning-unary-request-duration`).
    pub slow_call: Duration,
    /// Whether membership changes that would endanger the quorum are refused
    /// (`--strict-reconfig-check`).
    pub strict_reconfig_check: bool,
    /// The number of learners that the cluster may have (`--max-learners`).
    pub learners_max: usize,
    /// Bytes of live data that the store may hold, as `Status` reports it (`--quota-backend-bytes`;
    /// 0 became 2 GiB).
    pub quota_bytes: i64,
    /// Whether the v2 API is served (`--enable-v2`). Its keys are protected from other clients
    /// then.
    pub v2: bool,
    /// Set if the member keeps the history below the quota by itself, for clients of v2.
    pub v2_history: Option<Arc<HistoryBound>>,
    /// Whether the health service reports a defragmentation (`StopGRPCServiceOnDefrag`).
    pub reports_defragmenting: bool,
    /// How users are authenticated.
    pub auth: AuthOptions,
}

/// What all threads share to keep the history below the quota.
#[derive(Debug)]
pub struct HistoryBound {
    pub(crate) quota: u64,
    /// The size of the store when no more history could be removed, or the smallest size since.
    pub(crate) floor: AtomicU64,
    /// The cost of the v2 writes that this member has let pass, and not applied yet.
    pub(crate) in_flight: AtomicU64,
}

impl HistoryBound {
    /// Creates the bound for a quota of so many bytes.
    pub fn new(quota: u64) -> Arc<Self> {
        Arc::new(Self { quota, floor: AtomicU64::new(0), in_flight: AtomicU64::new(0) })
    }
}

/// How users are authenticated.
#[derive(Debug, Clone, Default)]
pub struct AuthOptions {
    /// Cost of password hashes (`--bcrypt-cost`).
    pub bcrypt_cost: u32,
    /// Time after its last use for which a token is valid (`--auth-token-ttl`).
    pub token_ttl: Duration,
    /// Time for which watchers and waiting calls wait for a revoked permission to return.
    pub regrant_timeout: Duration,
    /// Random bytes, from which tokens and salts are made. Never logged.
    pub seed: Seed,
    /// Tokens are signed, instead of registered by log entries.
    pub signed_tokens: Option<Arc<dyn SignedTokens>>,
    /// Set if the member enables authentication before it serves.
    pub initial_root: Option<Arc<InitialRoot>>,
}

impl AuthOptions {
    /// Returns whether the member must serve no client yet, because authentication is to come.
    pub fn awaits_root(&self, auth: &machine::Auth) -> bool {
        self.initial_root.as_ref().is_some_and(|root| root.is_pending() && !auth.is_enabled())
    }
}

/// A secret. Has no text form.
#[derive(Clone, Default)]
pub struct Seed(pub [u8; 32]);

impl fmt::Debug for Seed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Seed")
    }
}

/// Signs and verifies tokens that carry their user (`--auth-token jwt,…`).
pub trait SignedTokens: fmt::Debug + Send + Sync {
    /// Returns a token for `author`. Fails if this member has only the key that verifies.
    fn sign(&self, author: &Author) -> Result<String, Status>;

    /// Returns the author that a valid token names, or why it is not valid.
    fn verify(&self, token: &str) -> Result<Author, String>;
}

/// The first administrator, and whether this process has yet to find authentication enabled at the
/// end of the log.
pub struct InitialRoot {
    pub(crate) password: Option<String>,
    pub(crate) accepts_certificate: bool,
    pub(crate) is_pending: AtomicBool,
}

impl InitialRoot {
    /// Without a `password`, only a certificate identifies `root`.
    pub fn new(password: Option<String>, accepts_certificate: bool) -> Self {
        assert!(password.is_some() || accepts_certificate, "root needs a way to log in");
        Self { password, accepts_certificate, is_pending: AtomicBool::new(true) }
    }

    /// Returns whether `root` gets a password.
    pub fn has_password(&self) -> bool {
        self.password.is_some()
    }

    fn is_pending(&self) -> bool {
        self.is_pending.load(Ordering::Acquire)
    }
}

impl fmt::Debug for InitialRoot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("InitialRoot")
    }
}
