//! Authentication for a run with `--users yes`.

use std::path::Path;

use anyhow::{Result, ensure};
use lab::api::Api;
use proto::etcdserverpb::{
    AuthEnableRequest, AuthUserAddRequest, AuthUserGrantRoleRequest, AuthenticateRequest,
};

const ROOT: &str = "root";

/// Returns the members' flag for signed tokens. Unlike simple ones, they stay valid when a member restarts.
pub(super) fn flag(directory: &Path) -> Result<String> {
    let key = directory.join("token.key");
    std::fs::write(&key, "the key that signs the tokens of a test")?;
    Ok(format!("--auth-token=jwt,sign-method=HS256,ttl=1000h,priv-key={}", key.display()))
}

/// Enables authentication, and returns a token of `root`.
pub(super) async fn enable(api: &Api) -> Result<String> {
    let add = AuthUserAddRequest { name: ROOT.into(), password: ROOT.into(), ..Default::default() };
    api.call(api.auth().user_add(add)).await?;
    let grant = AuthUserGrantRoleRequest { user: ROOT.into(), role: ROOT.into() };
    api.call(api.auth().user_grant_role(grant)).await?;
    api.call(api.auth().auth_enable(AuthEnableRequest {})).await?;
    let login = AuthenticateRequest { name: ROOT.into(), password: ROOT.into() };
    let token = api.call(api.auth().authenticate(login)).await?.token;
    ensure!(api.get("any").await.is_err(), "a get without a token succeeds");
    Ok(token)
}
