//! The one way into the log for keys, leases, alarms and users. Every API builds its requests,
//! checks the quota and proposes here. A client's request needs its [`crate::admission::Permit`].

mod propose;
mod space;

pub(crate) use propose::{
    Entry, NoOutcome, as_applied, has_members_before_3_7, is_before_3_7, propose,
};
pub(crate) use space::{check_quota, check_space, clear_alarm, is_full, raise_alarm};
