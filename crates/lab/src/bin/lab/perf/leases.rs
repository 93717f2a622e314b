//! Many leases with one key each on three members: granted, renewed, carried through a change of leader, and expiring together.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use proto::etcdserverpb::RangeRequest;

use super::Pair;
use super::server::{Server, Target};
use super::table::{Row, Table};

pub(super) const LEASES: u64 = 1_000_000;
/// The TTL lasts until the last grant if there are at least so many in a second.
const GRANTS_PER_SECOND_MIN: u64 = 5000;
const TTL_SECONDS_MIN: u64 = 10;
/// Fewer expiries than this end the run.
const EXPIRIES_PER_SECOND_MIN: u64 = 500;
const POLL: Duration = Duration::from_millis(100);

pub(super) async fn measure(pair: &Pair, leases: u64) -> Result<Table> {
    let mut table = Table::new(&["figure", ""], pair);
    table
        .add(async |side| rows(Server::start(pair, side, 3, Target::All).await?, leases).await)
        .await?;
    Ok(table)
}

async fn rows(server: Server, leases: u64) -> Result<Vec<Row>> {
    let next = (server.cluster.wait_for_leader().await? + 1) % 3;
    let (api, ttl) = (server.api(next)?, (leases / GRANTS_PER_SECOND_MIN).max(TTL_SECONDS_MIN));
    let (term, started) = (api.status().await?.raft_term, Instant::now());
    let load = format!("lease --clients=512 --keys={leases} --total={leases} --ttl={ttl}");
    let report = server.bench(Target::Leader, &load).await?;
    let renewing = report["seconds"].as_f64().context("the report of bench")?;
    let (granting, mebibytes) =
        (started.elapsed().as_secs_f64() - renewing, server.anonymous_mib()? / 3.0);

    let moved = Instant::now();
    server.cluster.lead(next).await?;
    api.put("probe", "").await?;
    let moving = moved.elapsed();

    let count = RangeRequest {
        key: "/".into(),
        range_end: "0".into(),
        count_only: true,
        ..Default::default()
    };
    let (mut left, mut all_alive, mut longest_put) = (leases, Instant::now(), Duration::ZERO);
    while left > 0 {
        tokio::time::sleep(POLL).await;
        let put = Instant::now();
        api.put("probe", "").await?;
        longest_put = longest_put.max(put.elapsed());
        left = api.range(count.clone()).await?.count.unsigned_abs();
        let seconds = moved.elapsed().as_secs();
        ensure!(left == leases || seconds >= ttl, "{} leases expired early", leases - left);
        ensure!(
            seconds < 2 * ttl + leases / EXPIRIES_PER_SECOND_MIN,
            "{left} leases do not expire"
        );
        if left == leases {
            all_alive = Instant::now();
        }
    }
    let elections = u32::try_from(api.status().await?.raft_term - term - 1)?;
    let rows = [
        ("granting them and putting their keys, s", granting),
        ("renewing each once, s", renewing),
        ("memory of a member that no file backs, MiB", mebibytes),
        ("from `move-leader` to the next write, s", moving.as_secs_f64()),
        ("from the first expiry to the last, s", all_alive.elapsed().as_secs_f64()),
        ("longest put after the move, ms", longest_put.as_secs_f64() * 1e3),
        ("elections, without that of the move", elections.into()),
    ];
    Ok(rows.map(|(name, figure)| (name.to_owned(), vec![figure])).into())
}
