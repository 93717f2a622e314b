//! Reports about a running cluster, for `doctor`, `du`, `top`, `history` and the console.
//!
//! Each member is asked directly, so no report needs a quorum, and members that do not answer are named. A report is also
//! its JSON form. Every text in one is printable ([`name::escaped`]), and values get into one only through [`value`].

#![expect(clippy::cast_precision_loss, reason = "figures for people")]

pub(crate) mod author;
mod backup;
pub mod calls;
pub mod cluster;
pub mod health;
pub mod history;
pub mod keys;
pub mod kubernetes;
pub mod load;
pub mod member_lists;
pub mod metrics;
pub mod name;
pub mod prefixes;
mod quota;
pub mod rules;
mod search;
pub mod sides;
pub mod space;
pub(crate) mod syntax;
pub mod value;

#[cfg(test)]
mod tests;

use crate::exit::{ERROR, Failure};

/// Why there is no report, for people.
#[derive(Debug, Clone)]
pub struct Problem(pub String);

impl Problem {
    const NEEDS_LOGIN: &str =
        "authentication is enabled: log in with --user, or with --cert and --key";
    const LACKS_PERMISSION: &str = "this user lacks the permission";

    /// Returns whether a member has refused the caller.
    fn is_refusal(&self) -> bool {
        [Self::NEEDS_LOGIN, Self::LACKS_PERMISSION, &rpc::api::errors::AUTH_FAILED.message]
            .contains(&&*self.0)
    }
}

impl From<client::Error> for Problem {
    fn from(error: client::Error) -> Self {
        Self(match &error {
            _ if error.is_user_missing() => Self::NEEDS_LOGIN.to_owned(),
            _ if error.is_permission_denied() => Self::LACKS_PERMISSION.to_owned(),
            client::Error::Refused { text, .. } => {
                name::escaped(text.trim_start_matches("context deadline exceeded: ").as_bytes())
            }
            _ => name::escaped(error.to_string().as_bytes()),
        })
    }
}

impl From<Problem> for Failure {
    fn from(problem: Problem) -> Self {
        Self::new(ERROR, problem.0)
    }
}
