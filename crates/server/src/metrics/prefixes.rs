//! Metrics of the prefixes that rules cover.

use port::metrics::family::{Family, families, labels};
use proto::quoratepb::PrefixUsage;
use service::Services;

/// The fullest prefixes have series, up to five each.
const PREFIXES_MAX: usize = 2000;

#[expect(clippy::cast_precision_loss, reason = "Prometheus knows only floats")]
pub(super) fn families(services: &Services) -> Vec<Family> {
    let report = services.reader().prefixes();
    let fullest = &report.prefixes[..report.prefixes.len().min(PREFIXES_MAX)];
    let series = |figure: fn(&PrefixUsage) -> Option<u64>| {
        fullest.iter().filter_map(move |usage| {
            let prefix = text::escape::encode(&usage.prefix);
            Some((labels(&[("prefix", &prefix)]), figure(usage)? as f64))
        })
    };
    families! {
        gauge "quorate_prefixes" = report.count as f64,
            "Prefixes that rules cover. The 2,000 fullest have series.";
        gauge "quorate_suspended_users" = report.suspended.len() as f64,
            "Users whose calls are refused.";
        // A partial sum would be billed as if it were the whole.
        gauges "quorate_prefix_bytes" = series(|it| (!it.is_counting).then_some(it.bytes)),
            "Size of the records below a prefix, with history. Absent while they are counted.";
        gauges "quorate_prefix_keys" = series(|it| Some(it.keys)),
            "Keys below a prefix.";
        gauges "quorate_prefix_limit_bytes" = series(|it| it.bytes_limit),
            "The limit of bytes. At 80 % of it, the prefix takes no new keys.";
        gauges "quorate_prefix_limit_keys" = series(|it| it.keys_limit),
            "The limit of keys.";
        counters "quorate_prefix_refusals_total" = series(|it| Some(it.refusals)),
            "Requests that this member has refused because the prefix was full.";
    }
}
