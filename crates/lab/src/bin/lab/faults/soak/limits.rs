//! Limits on the prefixes of a soak. One prefix is full in each round, and the others are counted.

use anyhow::{Result, ensure};
use lab::api::Api;

const RULES: &str = "\0quorate/prefix/";
/// Its folders are deleted with the registers.
const FULL: &str = "register/full/";
const KEYS_MAX: usize = 20;

/// Sets the limits. Each folder of `objects` and of the registers gets one that no round reaches.
pub(super) async fn set(api: &Api, objects: &str) -> Result<()> {
    for parent in [objects, "register/"] {
        api.put(&format!("{RULES}{parent}*/"), r#"{"bytes":1000000000,"keys":1000000}"#).await?;
    }
    api.put(&format!("{RULES}{FULL}*/"), &format!(r#"{{"keys":{KEYS_MAX}}}"#)).await?;
    Ok(())
}

/// Fills the prefix of `round`.
pub(super) async fn fill(api: &Api, round: u64) -> Result<()> {
    for number in 0..KEYS_MAX {
        api.put(&format!("{FULL}{round}/{number}"), "first").await?;
    }
    Ok(())
}

/// Checks that each endpoint refuses a new key in the prefix of `round`, and updates an old one.
pub(super) async fn check(endpoints: &[Api], round: u64) -> Result<()> {
    let prefix = format!("{FULL}{round}/");
    for api in endpoints {
        api.put(&format!("{prefix}0"), "updated").await?;
        let created = api.put(&format!("{prefix}{KEYS_MAX}"), "first").await;
        ensure!(
            created.as_ref().is_err_and(|status| status.message().contains(&prefix)),
            "{} does not refuse a key above the limit: {created:?}",
            api.address
        );
    }
    Ok(())
}
