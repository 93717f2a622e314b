//! Certificates, checked by the rules of Go's `crypto/x509`, which etcd uses.
//!
//! Private CAs issue certificates that the rules of the public web refuse, and the CA files of etcd's users hold
//! certificates that must not sign. So nothing is accepted here that Go refuses, and what only Go accepts is a
//! [`Restriction`]. `interop/networks/certificates` compares the two. Signatures are left to `aws-lc-rs`.

mod certificate;
mod constraints;
mod der;
mod extensions;
mod key;
mod names;
mod path;
mod policies;
mod refusal;
mod revocation;

#[cfg(test)]
mod tests;

pub use certificate::{Certificate, public_key_info};
pub(crate) use key::{HANDSHAKE_SCHEMES, Key};
pub use path::{Purpose, Roots};
pub use refusal::{Reason, Refusal, Restriction};
pub use revocation::Revoked;
