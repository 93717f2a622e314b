//! Responses that carry stored records, for all services that return such records.

pub(crate) mod encode;
pub(crate) mod message;
pub(crate) mod pages;
