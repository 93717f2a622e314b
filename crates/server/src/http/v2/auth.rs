//! `/v2/auth`: users, roles, and whether they matter.

use http::{Method, Response, StatusCode};
use port::http::body::{RequestBody, ResponseBody};
use port::http::method_not_allowed;
use service::v2::{Auth, Counted};

use super::form::unescape;
use super::{Refusal, answer, answer_holding, collect};
use crate::http::serving::Serving;

/// What a path below `/v2/auth` stands for.
#[derive(Debug, PartialEq, Eq)]
enum Resource {
    Enable,
    Users,
    User(String),
    Roles,
    Role(String),
    Invalid,
}

impl Resource {
    /// Reads the rest of a path after `/v2/auth`.
    fn new(path: &str) -> Option<Self> {
        if path == "/enable" {
            return Some(Self::Enable);
        }
        let path = unescape(path).ok()?;
        let mut names = path.split('/').filter(|name| !name.is_empty());
        let kind = names.next().filter(|kind| matches!(*kind, "users" | "roles"))?;
        Some(match (kind, names.next(), names.next()) {
            (_, _, Some(_)) => Self::Invalid,
            ("users", None, _) => Self::Users,
            ("users", Some(name), _) => Self::User(name.to_owned()),
            (_, None, _) => Self::Roles,
            (_, Some(name), _) => Self::Role(name.to_owned()),
        })
    }

    const fn methods(&self) -> &'static str {
        match self {
            Self::Users | Self::Roles => "GET",
            Self::Enable | Self::User(_) | Self::Role(_) | Self::Invalid => "GET,PUT,DELETE",
        }
    }
}

/// Answers a request; `path` is the rest after `/v2/auth`. Returns the body if there is no such path.
pub(super) async fn respond(
    serving: &Serving,
    auth: &Auth,
    path: &str,
    head: &http::request::Parts,
    body: RequestBody,
) -> Result<Response<ResponseBody>, RequestBody> {
    let Some(resource) = Resource::new(path) else { return Err(body) };
    if resource == Resource::Invalid {
        let refusal = Refusal(StatusCode::BAD_REQUEST, "Invalid path".to_owned());
        return Ok(answer(serving, Err(refusal)));
    }
    let methods = resource.methods();
    if !methods.split(',').any(|method| method == head.method.as_str()) {
        return Ok(method_not_allowed(methods));
    }
    let answered = if head.method == Method::PUT {
        put(auth, &resource, head, body).await
    } else if head.method == Method::DELETE {
        delete(auth, &resource).await.map(|()| (false, short(String::new())))
    } else {
        get(auth, &resource).await.map(|text| (false, text))
    };
    Ok(match answered {
        Ok((is_new, Counted { value, held })) => {
            let status = if is_new { StatusCode::CREATED } else { StatusCode::OK };
            answer_holding(serving, Ok((status, value)), held)
        }
        Err(refusal) => answer(serving, Err(refusal)),
    })
}

fn short(value: String) -> Counted<String> {
    Counted { value, held: None }
}

async fn get(auth: &Auth, resource: &Resource) -> Result<Counted<String>, Refusal> {
    Ok(match resource {
        Resource::Enable => short(format!(r#"{{"enabled":{}}}"#, auth.is_enabled().await?)),
        Resource::Users => auth.users().await?,
        Resource::User(name) => auth.user(name).await?,
        Resource::Roles => auth.roles().await?,
        Resource::Role(name) => auth.role(name).await?,
        Resource::Invalid => short(String::new()),
    })
}

/// Returns whether the document is new, and its text.
async fn put(
    auth: &Auth,
    resource: &Resource,
    head: &http::request::Parts,
    body: RequestBody,
) -> Result<(bool, Counted<String>), Refusal> {
    Ok(match resource {
        Resource::User(name) => auth.put_user(name, &collect(head, body).await?).await?,
        Resource::Role(name) => auth.put_role(name, &collect(head, body).await?).await?,
        Resource::Enable | Resource::Users | Resource::Roles | Resource::Invalid => {
            auth.enable().await?;
            (false, short(String::new()))
        }
    })
}

async fn delete(auth: &Auth, resource: &Resource) -> Result<(), Refusal> {
    match resource {
        Resource::User(name) => auth.delete_user(name).await?,
        Resource::Role(name) => auth.delete_role(name).await?,
        Resource::Enable | Resource::Users | Resource::Roles | Resource::Invalid => {
            auth.disable().await?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_name_users_and_roles() {
        for (path, resource) in [
            ("/enable", Some(Resource::Enable)),
            ("/users/", Some(Resource::Users)),
            ("/users/a%20b", Some(Resource::User("a b".to_owned()))),
            ("/roles", Some(Resource::Roles)),
            ("/roles/r/", Some(Resource::Role("r".to_owned()))),
            ("/roles/r/x", Some(Resource::Invalid)),
            ("/enable/x", None),
            ("/", None),
        ] {
            assert_eq!(Resource::new(path), resource, "{path}");
        }
    }
}
