//! The names of members, clients, hosts and CAs, and the names of their files.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

pub(super) const LOOPBACK: &str = "127.0.0.1";

/// Each port has its own CA, so that a client's certificate does not open the peer port.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Side {
    Client,
    Peer,
}

impl Side {
    pub(super) const BOTH: [Self; 2] = [Self::Client, Self::Peer];

    pub(super) fn ca(self) -> &'static str {
        match self {
            Self::Client => "client-ca",
            Self::Peer => "peer-ca",
        }
    }

    /// Returns the name of a file of the CA.
    pub(super) fn file(self, extension: &str) -> String {
        format!("{}.{extension}", self.ca())
    }
}

/// What a certificate is for. A member has one as a server, and one as a peer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Role {
    Client,
    Server,
    Peer,
}

impl Role {
    pub(super) fn side(self) -> Side {
        if self == Self::Peer { Side::Peer } else { Side::Client }
    }

    /// Returns the name of the files of the certificate and its key, without an extension.
    pub(super) fn stem(self, name: &str) -> String {
        if self == Self::Peer { format!("{name}-peer") } else { name.to_owned() }
    }

    pub(super) fn word(self) -> &'static str {
        match self {
            Self::Client => "client",
            Self::Server => "server",
            Self::Peer => "peer",
        }
    }
}

#[derive(Debug, Clone)]
pub(super) struct Member {
    pub(super) name: String,
    pub(super) hosts: Vec<String>,
}

pub(super) fn parse_name(name: &str) -> Result<String, &'static str> {
    let is_allowed = |letter: char| letter.is_alphanumeric() || "-_.@:".contains(letter);
    if !name.starts_with(char::is_alphanumeric) || !name.chars().all(is_allowed) || name.len() > 59
    {
        return Err(
            "a name begins with a letter or digit, and has up to 59 of those and of - _ . @ :",
        );
    }
    if name.ends_with("-peer") || Side::BOTH.map(Side::ca).contains(&name) {
        return Err("that is the name of another file in the directory");
    }
    Ok(name.to_owned())
}

pub(super) fn parse_member(text: &str) -> Result<Member, String> {
    let Some((name, list)) = text.split_once('=') else {
        // Whoever writes only an address or a full host name does not mean this machine.
        let hosts =
            Vec::from_iter(text.contains(['.', ':']).then(|| parse_host(text)).transpose()?);
        return Ok(Member { name: parse_name(text)?, hosts });
    };
    if list.starts_with('*') {
        return Err("other members cannot connect to a wildcard; put another host first".to_owned());
    }
    let hosts = list.split(',').map(parse_host).collect::<Result<_, _>>()?;
    Ok(Member { name: parse_name(name)?, hosts })
}

fn parse_host(text: &str) -> Result<String, String> {
    let host = text.trim().trim_matches(['[', ']']).to_ascii_lowercase();
    let is_label = |label: &str| {
        !label.is_empty()
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    let is_name = host.strip_prefix("*.").unwrap_or(&host).split('.').all(is_label)
        && host.contains(char::is_alphabetic);
    match host.parse::<IpAddr>() {
        Ok(address) if !address.is_unspecified() => Ok(address.to_string()),
        Err(_) if is_name => Ok(host),
        _ => Err(format!(
            "{text:?} is no address or host name of a machine; give it without scheme and port"
        )),
    }
}
