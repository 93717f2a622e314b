//! The files of variables with which members and clients use their certificates. A shell and
//! systemd both read those of members.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;

use client::tls::read_revoked;

use super::folder::{Folder, Kind};
use super::names::{LOOPBACK, Member, Role, Side};
use super::record::{Hex, Record};
use super::{Options, Result};
use crate::env_file;
use crate::go::push;
use crate::wording::shell_word;

const CLIENT_PORT: usize = 2379;
/// The distance between the ports of members on one machine.
const PORT_STEP: usize = 10;
const CLIENT_URLS: &str = "ETCD_ADVERTISE_CLIENT_URLS";
const ROOT_CERT_AUTH: &str = "ETCD_INITIAL_ROOT_CERT_AUTH";
const PEER_URLS: &str = "ETCD_INITIAL_ADVERTISE_PEER_URLS";

#[derive(Clone)]
struct Urls {
    client: String,
    peer: String,
}

impl Urls {
    fn new(host: &str, port: usize) -> Self {
        let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
        Self {
            client: format!("https://{host}:{port}"),
            peer: format!("https://{host}:{}", port + 1),
        }
    }
}

struct Place {
    name: String,
    advertised: Urls,
    /// Only for a member that gets its settings now.
    listened: Option<Urls>,
}

impl Place {
    fn is_local(&self) -> bool {
        ["//127.", "//[::1]"].iter().any(|host| self.advertised.peer.contains(host))
    }
}

/// Adds the settings of new members and clients to the folder, and returns them with advice.
pub(super) fn add(folder: &mut Folder, options: &Options) -> Result<String> {
    let Options { members, clients, .. } = options;
    let mut places = known(folder)?;
    for revoked in members.iter().filter(|member| folder.has(&format!("{}.pem", member.name))) {
        check_same_host(revoked, &places)?;
    }
    let joins = !places.is_empty() || !folder.names("-peer.pem")?.is_empty();
    // A member whose certificates were deleted keeps its settings.
    for member in members {
        let file = format!("{}.env", member.name);
        if !folder.has(&file) {
            places.push(place(member, &places));
        } else if !places.iter().any(|place| place.name == member.name) {
            return Err(format!(
                "{} exists, but lacks {CLIENT_URLS} or {PEER_URLS}; move that file away, or \
                 choose another --dir. Nothing was written",
                path(folder, &file)
            )
            .into());
        }
    }
    let (local, remote): (Vec<_>, Vec<_>) = places.iter().partition(|it| it.is_local());
    if let ([local, ..], [remote, ..], [_, ..]) = (&local[..], &remote[..], &members[..]) {
        let (local, remote) = (&local.name, &remote.name);
        return Err(format!(
            "{remote} could not reach {local} on a loopback address; give each member its \
             host, as in NAME=10.0.0.1. Nothing was written"
        )
        .into());
    }
    let mut report = String::new();
    for (index, place) in places.iter().enumerate() {
        let Place { name, listened: Some(listened), .. } = place else { continue };
        // Members join one at a time.
        let cluster = if joins { &places[..=index] } else { &places };
        let mut text = of_member(folder, place, listened, cluster, joins);
        if options.auth {
            push(&mut text, format_args!("{ROOT_CERT_AUTH}=true\n"));
        }
        let file = path(folder, &format!("{name}.env"));
        push(&mut report, format_args!("# {file}\n{text}\n"));
        if joins {
            report += &how_to_join(place, &places[..index]);
        }
        report += &how_to_start(place, &file)?;
        folder.add(&format!("{name}.env"), Kind::Settings, text);
    }
    let endpoints: Vec<&str> = places.iter().map(|place| &*place.advertised.client).collect();
    for name in clients {
        let file = format!("{name}.env");
        if !folder.has(&file) {
            folder.add(&file, Kind::Settings, of_client(folder, name, &endpoints));
        }
        push(
            &mut report,
            format_args!("Use the cluster as {name} with:\n  . {}\n\n", path(folder, &file)),
        );
    }
    Ok(report
        + "Another machine needs the files that its settings name. Keep client-ca.key and \
           peer-ca.key off the members.\n")
}

/// Refuses to move a member to another host while its settings, which are kept, have the old one.
fn check_same_host(member: &Member, places: &[Place]) -> Result<()> {
    let name = &member.name;
    let Some(kept) = places.iter().find(|place| place.name == *name) else { return Ok(()) };
    let urls = &kept.advertised.peer;
    let wanted = place(member, &[]).advertised.peer;
    if member.hosts.is_empty() || urls.contains(wanted.trim_end_matches(char::is_numeric)) {
        return Ok(());
    }
    Err(format!(
        "{name}.env has another host, in {urls}. To keep that host, give only the name. To replace \
         the machine, remove {name} from the cluster and delete {name}.env. Nothing was written"
    )
    .into())
}

fn how_to_join(Place { name, advertised, .. }: &Place, earlier: &[Place]) -> String {
    let earlier: Vec<&str> = earlier.iter().map(|it| &*it.name).collect();
    format!(
        "{name} joins the running cluster of {}. If one of them was removed, delete its .env \
         file, and its entry in ETCD_INITIAL_CLUSTER of {name}.env.\nAdd {name} first:\n  \
         quorate ctl member add {name} --peer-urls {}\n",
        earlier.join(", "),
        advertised.peer
    )
}

/// The command names the data directory, because the default depends on the working directory:
/// started from another one, the member would serve a new, empty cluster.
///
/// The settings must not name it. Appended to `/etc/default/quorate`, they would override the
/// directory of the package, and `ETCD_DATA_DIR` beside `--data-dir` stops a start.
fn how_to_start(place: &Place, settings: &str) -> Result<String> {
    let name = &place.name;
    let data = if place.is_local() {
        shell_word(&std::path::absolute(format!("{name}.etcd"))?.to_string_lossy())
    } else {
        format!("~/{name}.etcd")
    };
    Ok(format!("Start {name} with:\n  (set -a; . {settings}; exec quorate --data-dir {data})\n\n"))
}

/// Returns warnings about members whose settings name no revocation list for `side`, or an outdated
/// list on this machine, as after the folder was copied.
///
/// The user has to add a missing setting: the members need a restart, and may run with copies of
/// these files.
pub(super) fn list_warnings(folder: &Folder, record: &Record, side: Side) -> Result<Vec<String>> {
    let variable = list_variable(side);
    let own = path(folder, &side.file("crl"));
    let mut warnings = Vec::new();
    let mut without_list = Vec::new();
    for Place { name, .. } in known(folder)? {
        let file = format!("{name}.env");
        let list = value(&folder.read(&file)?, variable).unwrap_or_default();
        if list.is_empty() {
            without_list.push(file);
        } else if let Ok(listed) = read_revoked(Path::new(&list)) {
            let serials: BTreeSet<Hex> = listed.serials().map(|it| Hex(it.to_vec())).collect();
            if record.revoked(side).any(|(serial, _)| !serials.contains(serial)) {
                warnings.push(format!(
                    "{file} names {list}, which lacks revocations. Copy {own} there."
                ));
            }
        }
    }
    if !without_list.is_empty() {
        warnings.push(format!(
            "A member without the list admits revoked certificates. Add this line to {} and to \
             any copies, and restart those members one at a time:\n  {variable}={own}",
            without_list.join(", ")
        ));
    }
    Ok(warnings)
}

/// Returns a member of the folder that may have started without authentication.
pub(super) fn member_without_auth(folder: &Folder) -> Result<Option<String>> {
    let with_settings = known(folder)?.into_iter().map(|place| place.name);
    for name in with_settings.chain(folder.names("-peer.pem")?) {
        let file = format!("{name}.env");
        if !folder.has(&file)
            || value(&folder.read(&file)?, ROOT_CERT_AUTH).as_deref() != Some("true")
        {
            return Ok(Some(name));
        }
    }
    Ok(None)
}

fn list_variable(side: Side) -> &'static str {
    match side {
        Side::Client => "ETCD_CLIENT_CRL_FILE",
        Side::Peer => "ETCD_PEER_CRL_FILE",
    }
}

/// Returns the last value that the settings give to `variable`.
fn value(settings: &str, variable: &str) -> Option<String> {
    let mut all = env_file::assignments(settings).into_iter();
    Some(all.rfind(|it| it.name.trim_start_matches("export ") == variable)?.value)
}

/// Returns the members that have settings in the folder.
fn known(folder: &Folder) -> Result<Vec<Place>> {
    let mut places = Vec::new();
    for name in folder.names(".env")? {
        let text = folder.read(&format!("{name}.env"))?;
        if let Some((client, peer)) = value(&text, CLIENT_URLS).zip(value(&text, PEER_URLS)) {
            places.push(Place { name, advertised: Urls { client, peer }, listened: None });
        }
    }
    Ok(places)
}

fn place(member: &Member, others: &[Place]) -> Place {
    let host = member
        .hosts
        .first()
        .map(String::as_str)
        .filter(|host| *host != "localhost")
        .unwrap_or(LOOPBACK);
    let mut port = CLIENT_PORT;
    while others.iter().any(|other| other.advertised.peer == Urls::new(host, port).peer) {
        port += PORT_STEP;
    }
    // A member can listen only on addresses, and its other hosts may be on other interfaces.
    let is_only_address =
        host.parse::<IpAddr>().is_ok_and(|it| it.is_loopback() || member.hosts.len() == 1);
    let listened = Urls::new(if is_only_address { host } else { "0.0.0.0" }, port);
    Place { name: member.name.clone(), advertised: Urls::new(host, port), listened: Some(listened) }
}

fn of_member(
    folder: &Folder,
    own: &Place,
    listened: &Urls,
    cluster: &[Place],
    joins: bool,
) -> String {
    let Place { name, advertised, .. } = own;
    let cluster: Vec<String> =
        cluster.iter().map(|it| format!("{}={}", it.name, it.advertised.peer)).collect();
    let mut text = String::new();
    for (variable, value) in [
        ("ETCD_NAME", name.as_str()),
        ("ETCD_LISTEN_CLIENT_URLS", &listened.client),
        (CLIENT_URLS, &advertised.client),
        ("ETCD_LISTEN_PEER_URLS", &listened.peer),
        (PEER_URLS, &advertised.peer),
        ("ETCD_INITIAL_CLUSTER", &cluster.join(",")),
        ("ETCD_INITIAL_CLUSTER_STATE", if joins { "existing" } else { "new" }),
    ] {
        push(&mut text, format_args!("{variable}={value}\n"));
    }
    for (prefix, role) in [("ETCD", Role::Server), ("ETCD_PEER", Role::Peer)] {
        let stem = role.stem(name);
        let side = role.side();
        let [cert, key] = ["pem", "key"].map(|end| path(folder, &format!("{stem}.{end}")));
        let [ca, list] = ["pem", "crl"].map(|end| path(folder, &side.file(end)));
        push(&mut text, format_args!("{prefix}_CERT_FILE={cert}\n{prefix}_KEY_FILE={key}\n"));
        push(
            &mut text,
            format_args!("{prefix}_TRUSTED_CA_FILE={ca}\n{prefix}_CLIENT_CERT_AUTH=true\n"),
        );
        push(&mut text, format_args!("{}={list}\n", list_variable(side)));
    }
    text
}

fn of_client(folder: &Folder, name: &str, endpoints: &[&str]) -> String {
    let [ca, cert, key] = ["client-ca.pem", &format!("{name}.pem"), &format!("{name}.key")]
        .map(|file| path(folder, file));
    let mut text = format!(
        "export ETCDCTL_CACERT={ca}\nexport ETCDCTL_CERT={cert}\nexport ETCDCTL_KEY={key}\n"
    );
    if !endpoints.is_empty() {
        push(
            &mut text,
            format_args!("export ETCDCTL_ENDPOINTS={}\n", shell_word(&endpoints.join(","))),
        );
    }
    text
}

/// Returns the path of a file as a word of a shell.
fn path(folder: &Folder, file: &str) -> String {
    shell_word(&folder.path(file).to_string_lossy())
}
