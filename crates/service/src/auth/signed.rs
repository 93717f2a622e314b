//! Tokens that carry their user and are signed, by members or by an identity provider (`--auth-token jwt,…`).

use std::fmt::Debug;

use machine::Author;
use rpc::api::status::Status;

/// Signs and verifies tokens.
pub trait SignedTokens: Debug + Send + Sync {
    /// Returns a token for `author`. Fails if this member has only the key that verifies.
    fn sign(&self, author: &Author) -> Result<String, Status>;

    /// Returns the author that a valid token names, or why it is not valid.
    fn verify(&self, token: &str) -> Result<Author, String>;
}
