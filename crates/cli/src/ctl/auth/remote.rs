//! Reads and changes the users and roles of a cluster, with etcd's API alone.

use client::x509::Certificate;
use client::{Client, Code, Config, Credentials, Error};
use proto::authpb::permission::Type;
use proto::authpb::{Permission, UserAddOptions};
use proto::etcdserverpb as pb;
use rpc::api::errors;
use tools::exit::Failure;
use tools::session::context::Context;

use super::ROOT;
use super::file::{File, Login};
use super::state::{Keys, State, allow};
use super::steps::Step;

/// For a login that only asks how the cluster refuses it.
pub(super) const TRIAL: &str = "quorate auth import";

pub(super) struct Remote {
    context: Context,
    client: Client,
}

pub(super) struct Status {
    pub(super) is_enabled: bool,
    /// etcd 3.4 does not tell it.
    pub(super) revision: Option<u64>,
}

#[derive(PartialEq, Eq)]
pub(super) enum LoginResult {
    /// Any login is, while authentication is disabled.
    Accepted,
    WrongPassword,
    HasNoPassword,
}

impl Remote {
    pub(super) async fn connect(context: Context) -> Result<Self, Failure> {
        let client = context.client().await?;
        Ok(Self { context, client })
    }

    /// Returns the user who runs the command, unless that has only given a token.
    pub(super) fn caller(&self) -> Option<String> {
        let config = &self.context.config;
        match &config.credentials {
            Some(Credentials::Password { user, .. }) => Some(user.clone()),
            Some(Credentials::Token(_)) => None,
            None => {
                let path = config.tls.as_ref()?.cert.as_ref()?;
                let chain = client::tls::read_certificates(path).ok()?;
                let leaf = Certificate::parse(chain.first()?).ok()?;
                Some(leaf.common_name().to_owned())
            }
        }
    }

    pub(super) async fn status(&self) -> Result<Status, Error> {
        match self.client().auth_status(pb::AuthStatusRequest {}).await {
            Ok(it) => Ok(Status { is_enabled: it.enabled, revision: Some(it.auth_revision) }),
            Err(error) if error.code() == Some(Code::Unimplemented) => {
                let is_enabled = self.try_login(TRIAL, TRIAL).await? != LoginResult::Accepted;
                Ok(Status { is_enabled, revision: None })
            }
            Err(error) => Err(error),
        }
    }

    pub(super) async fn state(&self) -> Result<State, Error> {
        let mut state = State::default();
        for role in self.client().role_list(pb::AuthRoleListRequest {}).await?.roles {
            let permissions = state.roles.entry(role.clone()).or_default();
            if role == ROOT {
                continue;
            }
            for it in self.client().role_get(pb::AuthRoleGetRequest { role }).await?.perm {
                // etcd stores unknown types too, which allow nothing.
                if let Ok(access) = Type::try_from(it.perm_type) {
                    allow(permissions, Keys { start: it.key, end: it.range_end }, access);
                }
            }
        }
        for name in self.client().user_list(pb::AuthUserListRequest {}).await?.users {
            let user =
                self.client().user_get(pb::AuthUserGetRequest { name: name.clone() }).await?;
            state.users.insert(name, user.roles.into_iter().collect());
        }
        Ok(state)
    }

    /// No call returns a password's hash, so only a login can compare a password.
    pub(super) async fn try_login(&self, user: &str, password: &str) -> Result<LoginResult, Error> {
        match self.log_in(user, password).await {
            Ok(_client) => Ok(LoginResult::Accepted),
            Err(Error::Refused { text, .. }) if text == errors::AUTH_FAILED.message => {
                Ok(LoginResult::WrongPassword)
            }
            Err(Error::Refused { text, .. }) if text == errors::PASSWORD_NOT_DECODABLE.message => {
                Ok(LoginResult::HasNoPassword)
            }
            Err(error) => Err(error),
        }
    }

    pub(super) async fn execute(&mut self, step: Step, file: &File) -> Result<(), Error> {
        let client = self.client();
        let password_of = |user: &str| match &file.logins[user] {
            Login::Password(password) => password.clone(),
            Login::Certificate => String::new(),
        };
        match step {
            Step::AddRole { role } => {
                client.role_add(pb::AuthRoleAddRequest { name: role }).await?;
            }
            Step::DeleteRole { role } => {
                client.role_delete(pb::AuthRoleDeleteRequest { role }).await?;
            }
            Step::Grant { role, keys: Keys { start: key, end: range_end }, access } => {
                let perm = Some(Permission { perm_type: access.into(), key, range_end });
                let request = pb::AuthRoleGrantPermissionRequest { name: role, perm };
                client.role_grant_permission(request).await?;
            }
            Step::Revoke { role, keys: Keys { start: key, end: range_end }, .. } => {
                let request = pb::AuthRoleRevokePermissionRequest { role, key, range_end };
                client.role_revoke_permission(request).await?;
            }
            Step::AddUser { user: name } => {
                let password = password_of(&name);
                let options = Some(UserAddOptions { no_password: password.is_empty() });
                let request =
                    pb::AuthUserAddRequest { name, password, options, ..Default::default() };
                client.user_add(request).await?;
            }
            Step::DeleteUser { user } => {
                client.user_delete(pb::AuthUserDeleteRequest { name: user }).await?;
            }
            Step::GrantRole { user, role } => {
                client.user_grant_role(pb::AuthUserGrantRoleRequest { user, role }).await?;
            }
            Step::RevokeRole { user, role } => {
                client.user_revoke_role(pb::AuthUserRevokeRoleRequest { name: user, role }).await?;
            }
            Step::SetPassword { user } => self.set_password(&user, &password_of(&user)).await?,
        }
        Ok(())
    }

    async fn set_password(&mut self, user: &str, password: &str) -> Result<(), Error> {
        let request = pb::AuthUserChangePasswordRequest {
            name: user.to_owned(),
            password: password.to_owned(),
            ..Default::default()
        };
        self.client().user_change_password(request).await?;
        if self.caller().as_deref() == Some(user) {
            self.client = self.log_in(user, password).await?;
        }
        Ok(())
    }

    async fn log_in(&self, user: &str, password: &str) -> Result<Client, Error> {
        let credentials =
            Some(Credentials::Password { user: user.to_owned(), password: password.to_owned() });
        let client = Client::open(Config { credentials, ..self.context.config.clone() })?;
        let client = client.with_binding(self.context.binding.clone());
        client.log_in(self.context.command_timeout).await?;
        Ok(client)
    }

    fn client(&self) -> Client {
        self.client.with_timeout(self.context.command_timeout)
    }
}
