//! Records calls in the [`crate::activity`] of the member, under their users.

pub(crate) mod count;
pub(crate) mod noted;
