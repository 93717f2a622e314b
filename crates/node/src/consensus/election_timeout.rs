//! The randomized election timeout, derived from a seed.

use crate::request_id::mix;

/// Derives a timeout in ticks within `election_ticks..2 * election_ticks`.
///
/// It depends on `term` and `attempt`, so that members whose votes were split once do not collide again.
pub(super) fn election_timeout(seed: u64, term: u64, attempt: u64, election_ticks: usize) -> usize {
    let word = mix(mix(mix(seed).wrapping_add(term)).wrapping_add(attempt));
    let spread = word % election_ticks as u64;
    election_ticks + usize::try_from(spread).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_cover_their_range_and_repeat_for_equal_inputs() {
        let timeouts: Vec<usize> = (0..200).map(|term| election_timeout(7, term, 0, 10)).collect();
        assert!(timeouts.iter().all(|timeout| (10..20).contains(timeout)));
        assert!((10..20).all(|timeout| timeouts.contains(&timeout)));
        assert_eq!(election_timeout(7, 3, 1, 10), election_timeout(7, 3, 1, 10));
        assert_ne!(
            (0..8).map(|attempt| election_timeout(7, 3, attempt, 10)).collect::<Vec<_>>(),
            (0..8).map(|attempt| election_timeout(8, 3, attempt, 10)).collect::<Vec<_>>()
        );
    }
}
