//! Documents of users and roles in words, for the audit log.

use text::escape::quoted;

use super::accounts::{Names, Role, User};

/// Describes a user's document of the v2 API, without the password.
pub(crate) fn user(given: &User, is_created: bool) -> String {
    let mut text = format!("user {}", quoted(&given.name));
    if is_created {
        text.push_str(", create");
    } else if !given.password.is_empty() {
        text.push_str(", change password");
    }
    push_names(&mut text, "grant", &given.roles);
    push_names(&mut text, "grant", &given.grant);
    push_names(&mut text, "revoke", &given.revoke);
    text
}

/// Describes a role's document of the v2 API.
pub(crate) fn role(given: &Role, is_created: bool) -> String {
    let mut text = format!("role {}", quoted(&given.name));
    if is_created {
        text.push_str(", create");
    }
    for (verb, permissions) in [
        ("grant", Some(&given.permissions)),
        ("grant", given.grant.as_ref()),
        ("revoke", given.revoke.as_ref()),
    ] {
        let Some(permissions) = permissions else { continue };
        push_names(&mut text, &format!("{verb} read"), &permissions.kv.read);
        push_names(&mut text, &format!("{verb} write"), &permissions.kv.write);
    }
    text
}

fn push_names(text: &mut String, action: &str, names: &Names) {
    for (place, name) in names.iter().flatten().enumerate() {
        if place == 0 {
            text.extend([", ", action]);
        }
        text.extend([" ", &quoted(name)]);
    }
}
