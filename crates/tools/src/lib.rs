//! What the commands are made of, as far as it needs only etcd's API: command lines, output,
//! inspection, the console, imports, load, certificates and jobs.
//!
//! This crate knows no member, so an edit to one does not compile it again.

pub mod backup_flags;
pub mod bench;
pub mod certs;
pub mod command;
pub mod console;
pub mod env_file;
pub mod exit;
pub mod go;
pub mod inspect;
pub mod job;
pub mod offer;
pub mod printer;
pub mod program;
pub mod progress;
pub mod session;
pub mod times;
pub mod transfer;
pub mod wording;
