//! Hashing of passwords, which takes long: threads of their own do it, for one connection after
//! the other. They also sign tokens.

use std::sync::Arc;

use bytes::Bytes;
use rpc::api::call::Caller;
use rpc::api::errors;
use rpc::api::status::{Code, Status};

use crate::context::Context;

/// Passwords that each thread remembers.
const KNOWN_MAX: usize = 1024;
/// What the log shows of a name, which any client can choose.
const LOGGED_NAME_BYTES_MAX: usize = 256;

/// Drops the part of a password that cannot change its hash, so that it takes little memory while
/// it waits. One that is too long for a new password remains so.
pub(crate) fn shorten(mut password: String) -> String {
    password.truncate(password.ceil_char_boundary(machine::PASSWORD_BYTES_MAX + 1));
    password.shrink_to_fit();
    password
}

/// Logs a failed login of either API. Operators alert on this line.
pub(crate) fn log_failure(caller: &Caller, name: &str) {
    let name = &name[..name.floor_char_boundary(LOGGED_NAME_BYTES_MAX)];
    let remote = caller.remote();
    tracing::warn!("user-name" = name, "remote-addr" = %remote, "invalid authentication was requested");
}

/// Hashes a new password.
pub(crate) async fn hash(
    context: &Context,
    caller: &Caller,
    password: String,
) -> Result<String, Status> {
    let (salt, cost) = (context.credentials.secrets.salt(), context.options.auth.bcrypt_cost);
    let hashed = run(context, caller, move || machine::hash_password(&password, salt, cost));
    hashed.await?.map_err(|too_long| Status::new(Code::Unknown, too_long.to_string()))
}

/// Returns whether `password` has the stored `hash`.
///
/// The v2 API sends a password with every request, and Go's client logs in for every stream.
pub(crate) async fn is_right(
    context: &Context,
    caller: &Caller,
    password: String,
    hash: Bytes,
) -> Result<bool, Status> {
    let digest = context.credentials.secrets.digest(&hash, &password);
    let known = &context.credentials.known_passwords.0;
    if known.lock().contains(&digest) {
        return Ok(true);
    }
    let known = Arc::clone(known);
    let verify = move || {
        // After a restart, many clients of one user wait here together.
        if known.lock().contains(&digest) {
            return true;
        }
        let is_right = machine::verify_password(&password, &hash);
        if is_right {
            let mut known = known.lock();
            known.truncate(KNOWN_MAX - 1);
            known.push_front(digest);
        }
        is_right
    };
    run(context, caller, verify).await
}

/// Runs `step` on one of those threads.
pub(crate) async fn run<T: Send + 'static>(
    context: &Context,
    caller: &Caller,
    step: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    let queue = caller.client().password_queue();
    let _place = queue.try_reserve(1).ok_or(errors::TOO_MANY_REQUESTS)?;
    // One at a time for each connection, so that one that sends many does not delay others.
    let _turn = caller.client().passwords().reserve(1).await.ok_or(errors::STOPPED)?;
    context.workers.passwords.run(step).await
}
