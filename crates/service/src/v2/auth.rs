//! What administrators of the v2 API manage: users and roles, and members.

use std::rc::Rc;

use bytes::Bytes;
use machine::schema::go_json;
use machine::{PASSWORD_BYTES_MAX, TooLong, quota};
use prost::Message as _;
use proto::etcdserverpb::{RequestOp, TxnRequest, request_op};
use rpc::api::method::Method;
use rpc::api::status::Status;
use rpc::api::{decode, errors};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::account_lists::{self, ROOM_BYTES, TEXT_BYTES_MAX};
use super::history;
use super::memory::hold_request;
use super::transact::transact;
use crate::admission::Permit;
use crate::admission::counted::{Counted, counted};
use crate::context::Context;
use crate::trail::subject;
use crate::v2_users::accounts::{GUEST, Password, ROOT, Role, User, is_empty};
use crate::v2_users::login::is_root;
use crate::v2_users::store::{self, Kind, Store};
use crate::v2_users::{Refusal, describe};
use crate::write::is_full;
use crate::{cluster, password};

/// Roles of one user. Each request of the user may read all of them.
const ROLES_MAX: usize = 256;
/// What a byte of a document takes when it is decoded: a list of empty names is the worst case.
const DECODED_BYTES: usize = 10;

/// The users, roles and members, for one request. Documents are JSON.
#[derive(Debug)]
pub struct Auth {
    context: Rc<Context>,
    permit: Rc<Permit<'static>>,
}

/// A change of users or roles, and the response to it.
#[derive(Debug, Default)]
struct Composed {
    ops: Vec<RequestOp>,
    /// Whether authentication is enabled afterwards, if that changes.
    enables: Option<bool>,
    is_new: bool,
    text: String,
}

impl Auth {
    pub(super) fn new(context: Rc<Context>, permit: Rc<Permit<'static>>) -> Self {
        Self { context, permit }
    }

    /// Refuses clients that are not administrators while authentication is enabled.
    pub async fn authorize(&self) -> Result<(), Refusal> {
        self.context.read_index().await?;
        self.open().await.map(drop)
    }

    /// Returns the users and roles to an administrator.
    async fn open(&self) -> Result<Store<'_>, Refusal> {
        let store = Store::current(&self.context).await?;
        let is_allowed = !store.is_closed()
            && (!store.is_enabled || is_root(&store, self.permit.applicant()).await?);
        if is_allowed { Ok(store) } else { Err(errors::PERMISSION_DENIED.into()) }
    }

    /// Returns whether authentication is enabled, to every client.
    pub async fn is_enabled(&self) -> Result<bool, Refusal> {
        Ok(Store::current(&self.context).await?.is_enabled)
    }

    /// Enables authentication. Clients without a user keep access to everything, until the role `guest` is changed.
    pub async fn enable(&self) -> Result<(), Refusal> {
        let enabled = self.change(async |store| {
            if store.is_enabled {
                return Err(Refusal::auth(409, "already enabled"));
            }
            if store.user(ROOT).await?.is_none() {
                let text = "No root user available, please create one";
                return Err(Refusal::auth(409, text));
            }
            let mut ops = Vec::new();
            if store.role(GUEST).await?.is_none() {
                ops.push(store::write(Kind::Roles, GUEST, &Role::of_everything(GUEST)));
            }
            Ok(Composed { ops, enables: Some(true), ..Composed::default() })
        });
        enabled.await.map(drop)
    }

    /// Disables authentication.
    pub async fn disable(&self) -> Result<(), Refusal> {
        let disabled = self.change(async |store| {
            if !store.is_enabled {
                return Err(Refusal::auth(409, "already disabled"));
            }
            Ok(Composed { enables: Some(false), ..Composed::default() })
        });
        disabled.await.map(drop)
    }

    /// Returns all users with their roles.
    pub async fn users(&self) -> Result<Counted<String>, Refusal> {
        self.list(async |_store| account_lists::users(&self.context).await).await
    }

    /// Returns a user with its roles.
    pub async fn user(&self, name: &str) -> Result<Counted<String>, Refusal> {
        self.list(async |store| account_lists::user(store, name).await).await
    }

    /// Creates or changes a user. Returns whether the response calls it new, and the user.
    pub async fn put_user(
        &self,
        name: &str,
        document: &[u8],
    ) -> Result<(bool, Counted<String>), Refusal> {
        let Counted { value: mut given, held: _held } =
            self.parse_authorized::<User>(document).await?;
        if given.name != name {
            return Err(Refusal::new(400, "User JSON name does not match the name in the URL"));
        }
        if given.password.0.len() > PASSWORD_BYTES_MAX {
            return Err(Refusal::new(400, TooLong.to_string()));
        }
        if !given.password.is_empty() {
            let password = std::mem::take(&mut given.password.0);
            given.password =
                Password(password::hash(&self.context, self.permit.caller(), password).await?);
        }
        self.change(async |store| {
            let (user, is_new) = with_user(store, &given).await?;
            // The response does not call a user new that is created with roles.
            let is_created = is_new || !is_empty(&given.roles);
            self.permit.trail.v2_change(|| describe::user(&given, is_created));
            let adds_roles = !is_empty(&given.roles) || !is_empty(&given.grant);
            if adds_roles && user.roles.iter().flatten().count() > ROLES_MAX {
                return Err(Refusal::auth(
                    400,
                    format!("A user can have {ROLES_MAX} roles at most."),
                ));
            }
            let ops = vec![store::write(Kind::Users, name, &user)];
            let text = text_of(&User { password: Password::default(), ..user })?;
            Ok(Composed { ops, enables: None, is_new, text })
        })
        .await
    }

    /// Deletes a user.
    pub async fn delete_user(&self, name: &str) -> Result<(), Refusal> {
        let deleted = self.change(async |store| {
            if store.is_enabled && name == ROOT {
                return Err(Refusal::auth(403, "Cannot delete root user while auth is enabled."));
            }
            if store.user(name).await?.is_none() {
                return Err(Refusal::auth(404, format!("User {name} does not exist")));
            }
            Ok(Composed { ops: vec![store::remove(Kind::Users, name)], ..Composed::default() })
        });
        deleted.await.map(drop)
    }

    /// Returns all roles.
    pub async fn roles(&self) -> Result<Counted<String>, Refusal> {
        self.list(async |_store| account_lists::roles(&self.context).await).await
    }

    /// Returns a role.
    pub async fn role(&self, name: &str) -> Result<Counted<String>, Refusal> {
        counted(&self.permit, async || {
            let role = self.open().await?.role(name).await?;
            let text = go_json(&role.ok_or_else(|| Refusal::no_role(name))?);
            let bytes = text.len();
            Ok((text, bytes))
        })
        .await
    }

    /// Creates or changes a role. Returns whether it is new, and the role.
    pub async fn put_role(
        &self,
        name: &str,
        document: &[u8],
    ) -> Result<(bool, Counted<String>), Refusal> {
        let Counted { value: given, held: _held } = self.parse_authorized::<Role>(document).await?;
        if given.name != name {
            return Err(Refusal::new(400, "Role JSON name does not match the name in the URL"));
        }
        self.change(async |store| {
            let (role, is_new) = with_role(store, &given).await?;
            self.permit.trail.v2_change(|| describe::role(&given, is_new));
            let ops = vec![store::write(Kind::Roles, name, &role)];
            Ok(Composed { ops, enables: None, is_new, text: text_of(&role)? })
        })
        .await
    }

    /// Deletes a role. Users keep its name.
    pub async fn delete_role(&self, name: &str) -> Result<(), Refusal> {
        let deleted = self.change(async |store| {
            if name == ROOT {
                return Err(root_role());
            }
            if store.role(name).await?.is_none() {
                return Err(Refusal::auth(404, format!("Role {name} doesn't exist.")));
            }
            Ok(Composed { ops: vec![store::remove(Kind::Roles, name)], ..Composed::default() })
        });
        deleted.await.map(drop)
    }

    /// Adds, updates or removes a member with the request of that method of v3, and returns its response.
    pub async fn change_member(
        &self,
        method: Method,
        message: Bytes,
    ) -> Result<Result<Bytes, Status>, Refusal> {
        self.permit.trail.v2_change(|| subject::of_request(method, &message));
        self.authorize().await?;
        let context = &self.context;
        let changed = async {
            let payload = match method {
                _ if context.status().is_plain_learner() => Err(errors::NOT_SUPPORTED_FOR_LEARNER),
                Method::MemberAdd => cluster::add(context, decode(message)?).await,
                Method::MemberUpdate => cluster::update(context, decode(message)?).await,
                Method::MemberRemove => cluster::remove(context, decode(message)?).await,
                other => unreachable!("the v2 API has no {}", other.path()),
            };
            payload?.into_message().await
        };
        Ok(changed.await)
    }

    /// Parses an administrator's document, and reserves the memory that it takes.
    async fn parse_authorized<T: DeserializeOwned>(
        &self,
        document: &[u8],
    ) -> Result<Counted<T>, Refusal> {
        let held = hold_request(&self.permit, DECODED_BYTES * document.len())?;
        self.authorize().await?;
        Ok(Counted { value: parse(document)?, held })
    }

    /// Makes a response of several documents for an administrator.
    async fn list(
        &self,
        make: impl AsyncFnOnce(&Store<'_>) -> Result<String, Refusal>,
    ) -> Result<Counted<String>, Refusal> {
        let store = self.open().await?;
        let held = self.permit.responses().reserve_response(ROOM_BYTES).await?;
        Ok(Counted { value: make(&store).await?, held: Some(held) })
    }

    /// Carries out what `compose` makes of the current users and roles, and begins again if they have changed before that took
    /// effect. Returns whether the document is new, and its text.
    async fn change(
        &self,
        compose: impl AsyncFn(&Store<'_>) -> Result<Composed, Refusal>,
    ) -> Result<(bool, Counted<String>), Refusal> {
        let context = &self.context;
        let deadline = context.now().0 + context.options.request_timeout;
        while context.now().0 <= deadline {
            context.read_index().await?;
            let composed = counted(&self.permit, async || {
                let store = self.open().await?;
                let Composed { ops: mut success, enables, is_new, text } = compose(&store).await?;
                let is_removal = success.iter().any(|op| {
                    matches!(op.request, Some(request_op::Request::RequestDeleteRange(_)))
                });
                success.push(store::write_state(enables.unwrap_or(store.is_enabled)));
                let txn =
                    TxnRequest { compare: store.into_unchanged(), success, failure: Vec::new() };
                // Twice: as a transaction, and as the log entry.
                let bytes = text.len() + 2 * txn.encoded_len();
                Ok::<_, Refusal>(((txn, is_removal, is_new, text), bytes))
            });
            let Counted { value: (mut txn, is_removal, is_new, text), held } = composed.await?;
            let cost = quota::txn_cost(&txn);
            let _room = if is_removal { None } else { history::make_room(context, cost).await? };
            if is_removal && is_full(context, cost) {
                // Deleting a user or role has to be possible then.
                txn.success.pop();
            }
            if transact(context, Some(&self.permit), txn).await.map_err(explain)?.is_some() {
                return Ok((is_new, Counted { value: text, held }));
            }
        }
        Err(errors::TIMEOUT.into())
    }
}

/// Says how to take rights away while the store is full.
fn explain(status: Status) -> Refusal {
    if status != errors::NO_SPACE {
        return status.into();
    }
    Refusal::new(500, format!("{}: users, roles and nodes can still be deleted", status.message))
}

/// Encodes a user or role that is about to be stored, and refuses one that would fit into no response.
fn text_of(document: &impl Serialize) -> Result<String, Refusal> {
    let text = go_json(document);
    if text.len() > TEXT_BYTES_MAX {
        return Err(Refusal::auth(400, "A user or role can take 1 MiB at most."));
    }
    Ok(text)
}

/// Reads the first document, as etcd does.
fn parse<T: DeserializeOwned>(document: &[u8]) -> Result<T, Refusal> {
    let first = serde_json::Deserializer::from_slice(document).into_iter().next();
    let parsed = first.and_then(|value| serde_json::from_value(as_in_go(value.ok()?)).ok());
    parsed.ok_or_else(|| Refusal::new(400, "Invalid JSON in request body."))
}

/// Go's decoder ignores the case of field names, and fields that are `null`.
fn as_in_go(value: Value) -> Value {
    let Value::Object(fields) = value else { return value };
    let fields = fields.into_iter().filter(|(_, value)| !value.is_null());
    Value::Object(fields.map(|(name, value)| (name.to_lowercase(), as_in_go(value))).collect())
}

/// Returns the user that a client asks for, and whether the answer calls it new: etcd does not if its roles are given.
async fn with_user(store: &Store<'_>, given: &User) -> Result<(User, bool), Refusal> {
    let name = &given.name;
    let (has_roles, changes_roles) =
        (!is_empty(&given.roles), !is_empty(&given.grant) || !is_empty(&given.revoke));
    if has_roles && changes_roles {
        return Err(Refusal::new(400, "User JSON contains both roles and grant/revoke"));
    }
    let former = store.user(name).await?;
    if changes_roles || (!has_roles && former.is_some()) {
        let former = former.ok_or_else(|| Refusal::no_user(name))?;
        let changed = former.changed(given)?;
        if changed == former {
            let text = "User not updated. Use grant/revoke/password to update the user.";
            return Err(Refusal::auth(400, text));
        }
        return Ok((changed, false));
    }
    if given.password.is_empty() {
        let text = format!("Cannot create user {name} with an empty password");
        return Err(Refusal::auth(400, text));
    }
    if former.is_some() {
        return Err(Refusal::auth(409, format!("User {name} already exists.")));
    }
    let user = User { grant: None, revoke: None, ..given.clone() };
    Ok((user.normalized(), !has_roles))
}

/// Returns the role that a client asks for, and whether it is new.
async fn with_role(store: &Store<'_>, given: &Role) -> Result<(Role, bool), Refusal> {
    let name = &given.name;
    let is_change = [&given.grant, &given.revoke].into_iter().flatten().any(|set| !set.is_empty());
    if is_change && !given.permissions.is_empty() {
        let text = "Role JSON contains both permissions and grant/revoke";
        return Err(Refusal::new(400, text));
    }
    if name == ROOT {
        return Err(root_role());
    }
    let former = store.role(name).await?;
    if !is_change {
        return match former {
            Some(_) => Err(Refusal::auth(409, format!("Role {name} already exists."))),
            None => Ok((given.clone(), true)),
        };
    }
    let former = former.ok_or_else(|| Refusal::no_role(name))?;
    let changed = former.changed(given)?;
    if changed == former {
        let text = "Role not updated. Use grant/revoke to update the role.";
        return Err(Refusal::auth(400, text));
    }
    Ok((changed, false))
}

fn root_role() -> Refusal {
    Refusal::auth(403, "Cannot modify role root: is root role.")
}
