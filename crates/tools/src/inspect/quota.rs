//! How much more each member can store.

use super::cluster::Cluster;
use super::metrics;

#[derive(Debug)]
pub struct Quota {
    pub member: String,
    pub(crate) bytes_max: u64,
    counted: Counted,
}

/// What a member compares with its quota.
#[derive(Debug)]
enum Counted {
    /// Quorate counts the bytes of its records.
    Records(u64),
    /// etcd counts its file, and fills the free pages first.
    File { bytes: u64, bytes_in_use: u64 },
}

impl Quota {
    /// Estimates the use after records of `growth` bytes, in requests of up to `request_bytes`.
    pub(crate) fn used_after(&self, growth: u64, request_bytes: u64) -> u64 {
        match self.counted {
            Counted::Records(bytes) => bytes + growth,
            // Values of a few kilobytes leave up to half of their pages empty.
            Counted::File { bytes, bytes_in_use } => {
                bytes.max(bytes_in_use + 2 * growth) + request_bytes
            }
        }
    }
}

impl Cluster {
    /// Returns the quota of each member that tells it.
    #[expect(clippy::cast_possible_truncation, reason = "the metrics are whole bytes")]
    pub async fn quotas(&self) -> Vec<Quota> {
        let mut quotas = Vec::new();
        let Ok(survey) = self.survey().await else { return quotas };
        for (member, reading) in survey.up() {
            let status = &reading.status;
            let metric = |name| reading.metrics.get(name).map(|bytes| bytes as i64);
            // etcd before 3.6 has the quota only as a metric.
            let sources = [Some(status.db_size_quota), metric(metrics::QUOTA)];
            let Some(quota) = sources.into_iter().flatten().find(|it| *it != 0) else { continue };
            let counted = match metric(metrics::LIVE_BYTES) {
                Some(bytes) => Counted::Records(bytes.unsigned_abs()),
                None => Counted::File {
                    bytes: status.db_size.unsigned_abs(),
                    bytes_in_use: status.db_size_in_use.unsigned_abs(),
                },
            };
            // A negative quota is none.
            let bytes_max = u64::try_from(quota).unwrap_or(u64::MAX);
            quotas.push(Quota { member: member.name(), bytes_max, counted });
        }
        quotas
    }
}
