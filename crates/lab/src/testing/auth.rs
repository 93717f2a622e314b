//! A member with authentication enabled, its users and their tokens.

use proto::authpb::{Permission, permission};
use proto::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthRoleGrantPermissionRequest, AuthUserAddRequest,
    AuthUserGrantRoleRequest, AuthenticateRequest,
};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::{Request, Status};

use super::client::Client;
use super::server::{Server, Setup};

/// The password of every user.
pub const PASSWORD: &str = "secret";

/// A token, as gRPC metadata.
pub type Token = MetadataValue<Ascii>;

/// A member whose users are `root` and those that tests add.
pub struct Place {
    pub server: Server,
    pub client: Client,
    pub root: Token,
}

/// Adds a token to a request.
pub fn signed<T>(token: &Token, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("token", token.clone());
    request
}

impl Place {
    pub async fn start() -> Self {
        Self::enable(Setup::new().start()).await
    }

    /// Enables authentication at a member without users.
    pub async fn enable(server: Server) -> Self {
        let client = Client::connect(&server).await;
        let mut auth = client.auth();
        auth.user_add(user("root")).await.expect("it is new");
        auth.user_grant_role(role("root", "root")).await.expect("no role is needed");
        auth.auth_enable(AuthEnableRequest {}).await.expect("there is an administrator");
        let root = token(&client, "root").await;
        Self { server, client, root }
    }

    /// Adds a user with these permissions, and returns a token. A range without an end is one key.
    pub async fn add_user(
        &self,
        name: &str,
        permissions: &[(permission::Type, &str, &str)],
    ) -> Token {
        let mut auth = self.client.auth();
        auth.user_add(signed(&self.root, user(name))).await.expect("it is new");
        self.add_role(name, permissions).await;
        let grant = signed(&self.root, role(name, name));
        auth.user_grant_role(grant).await.expect("both are there");
        token(&self.client, name).await
    }

    pub async fn add_role(&self, name: &str, permissions: &[(permission::Type, &str, &str)]) {
        let mut auth = self.client.auth();
        let add = AuthRoleAddRequest { name: name.to_owned() };
        auth.role_add(signed(&self.root, add)).await.expect("it is new");
        for (kind, key, range_end) in permissions {
            let (key, range_end) = ((*key).to_owned().into(), (*range_end).to_owned().into());
            let perm = Some(Permission { perm_type: (*kind).into(), key, range_end });
            let grant = AuthRoleGrantPermissionRequest { name: name.to_owned(), perm };
            auth.role_grant_permission(signed(&self.root, grant)).await.expect("a valid range");
        }
    }
}

pub fn user(name: &str) -> AuthUserAddRequest {
    let (name, password) = (name.to_owned(), PASSWORD.to_owned());
    AuthUserAddRequest { name, password, ..AuthUserAddRequest::default() }
}

pub fn role(user: &str, role: &str) -> AuthUserGrantRoleRequest {
    AuthUserGrantRoleRequest { user: user.to_owned(), role: role.to_owned() }
}

pub async fn authenticate(client: &Client, name: &str, password: &str) -> Result<Token, Status> {
    let (name, password) = (name.to_owned(), password.to_owned());
    let answer = client.auth().authenticate(AuthenticateRequest { name, password }).await?;
    Ok(answer.into_inner().token.parse().expect("letters and digits"))
}

pub async fn token(client: &Client, name: &str) -> Token {
    authenticate(client, name, PASSWORD).await.expect("the right password")
}

#[track_caller]
pub fn assert_refused<T: std::fmt::Debug>(answer: Result<T, Status>, text: &str) {
    let refused = answer.expect_err("it has to be refused");
    assert!(refused.message().contains(text), "{refused:?}, not {text}");
}
