//! Suggestions for mistyped names.

pub use strsim::levenshtein as distance;

/// Maximum edit distance of a suggestion.
const DISTANCE_MAX: usize = 2;

/// How many names a question offers.
const OFFERED_MAX: usize = 3;

/// Returns those of `names` that are near to `word` or begin with it.
pub fn similar(word: &str, names: impl Iterator<Item = &'static str>) -> Vec<&'static str> {
    let word = word.to_lowercase();
    names.filter(|name| name.starts_with(&word) || distance(&word, name) <= DISTANCE_MAX).collect()
}

/// Ends a sentence about a name that does not exist: with a question if there are similar ones.
pub fn question(similar: &[String]) -> String {
    match similar {
        [] => ".".to_owned(),
        _ => format!("; did you mean {}?", similar[..similar.len().min(OFFERED_MAX)].join(" or ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn near_names_are_suggested() {
        let names = || ["get", "del", "endpoint", "elect", "snapshot"].into_iter();
        assert_eq!(similar("gte", names()), ["get"]);
        assert_eq!(similar("e", names()), ["get", "del", "endpoint", "elect"]);
        assert_eq!(similar("bogus", names()), [""; 0]);
    }
}
