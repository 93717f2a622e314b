//! Decides what a join has to do, or why it must not begin. Changes nothing.

use machine::membership::is_self_promoting;
use proto::etcdserverpb::{Member, MemberListResponse};
use server::config::{Config, Url, texts};
use tools::go::push;

use super::directory::{Content, Directory};
use super::settings::Settings;

/// What the new member is at first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// A learner that promotes itself.
    Promoting,
    Learner,
    Voter,
}

/// What the cluster lists for this member.
#[derive(Debug)]
pub(super) enum Place {
    /// Nothing.
    New,
    /// An ID that has to be removed.
    Replaces(Member),
    /// An ID that has never run, from an earlier join, `member add` or `member replace`.
    Reserved(Member),
}

/// The steps of a join, with all that they need.
#[derive(Debug)]
pub(super) struct Plan {
    pub(super) settings: Settings,
    pub(super) directory: Directory,
    pub(super) cluster: u64,
    pub(super) place: Place,
    pub(super) role: Role,
    /// The members after the join.
    pub(super) initial_cluster: String,
    /// The new text of the settings, unless they are right.
    pub(super) edited: Option<String>,
}

impl Role {
    pub(super) fn of(member: &Member) -> Self {
        match (member.is_learner, is_self_promoting(member.id)) {
            (true, true) => Self::Promoting,
            (true, false) => Self::Learner,
            (false, _) => Self::Voter,
        }
    }

    fn text(self) -> &'static str {
        match self {
            Self::Promoting => "a learner, to vote once it has caught up",
            Self::Learner => "a learner",
            Self::Voter => "a voter, which counts toward the quorum before it runs",
        }
    }
}

impl Plan {
    pub(super) fn new(
        settings: Settings,
        directory: Directory,
        list: &MemberListResponse,
        role: Role,
        may_replace: bool,
    ) -> Result<Self, String> {
        let (config, members) = (&settings.config, &list.members);
        let header = list.header.unwrap_or_default();
        let own = find_own(config, members)?;
        let own_id = own.map(|member| member.id);
        let initial_cluster = initial_cluster(config, members, own_id);
        let cluster = header.cluster_id;
        if own_id == Some(header.member_id) {
            return Err(format!(
                "{} itself has responded, so it runs. Stop it, or give this member its own name \
                 and URLs",
                config.name
            ));
        }
        if directory.identity.is_none_or(|it| it.cluster != cluster) && !is_known(config, members) {
            return Err(format!(
                "the settings name no member of cluster {cluster:x}, so --endpoints may be of \
                 another cluster. If it is the right one, set ETCD_INITIAL_CLUSTER or \
                 initial-cluster to {initial_cluster}"
            ));
        }
        let place = match own {
            Some(own) => place(config, &directory, own, may_replace)?,
            None => Place::New,
        };
        let others: Vec<_> = members.iter().filter(|it| Some(it.id) != own_id).collect();
        check_reachable(config, &others)?;
        if role != Role::Voter && !matches!(place, Place::Reserved(_)) {
            check_learners(config, &others)?;
        }
        let edited = settings.joining(&initial_cluster)?;
        Ok(Self { settings, directory, cluster, place, role, initial_cluster, edited })
    }

    /// Returns the steps in their order, for people.
    pub(super) fn text(&self) -> String {
        let Settings { path, config, .. } = &self.settings;
        let mut steps = Vec::new();
        if self.edited.is_some() {
            steps.push(format!(
                "Set in {}:\n     ETCD_INITIAL_CLUSTER={}\n     \
                 ETCD_INITIAL_CLUSTER_STATE=existing",
                path.display(),
                self.initial_cluster
            ));
        }
        if let Place::Replaces(old) = &self.place {
            let urls = old.peer_urls.join(",");
            steps.push(format!("Remove the old member {:x} at {urls}.", old.id));
        }
        let moves = self.directory.moves.iter();
        steps.extend(moves.map(|step| format!("Move the old data to {}.", step.to.display())));
        steps.push(if let Place::Reserved(member) = &self.place {
            format!("Keep the unstarted member {:x}: {}.", member.id, Role::of(member).text())
        } else {
            let urls = texts(&config.urls.advertise_peer).join(",");
            format!("Add {urls} as {}.", self.role.text())
        });
        // A volume that is not mounted, or a wrong path, shows only here.
        let content = match self.directory.content {
            Content::Empty => "no data",
            Content::Intact => "intact data",
            Content::Unusable => "damaged or incomplete data",
        };
        let (root, name, cluster) = (config.data_dir.display(), &config.name, self.cluster);
        let mut text = format!("{root} has {content}. To join {name} to cluster {cluster:x}:\n");
        for (index, step) in steps.iter().enumerate() {
            push(&mut text, format_args!("{}. {step}\n", index + 1));
        }
        text
    }
}

/// Returns the value of `--initial-cluster`: this member in place of `own`, and the others.
pub(super) fn initial_cluster(config: &Config, members: &[Member], own: Option<u64>) -> String {
    let own_urls = config.urls.advertise_peer.iter();
    let mut entries: Vec<_> = own_urls.map(|url| format!("{}={url}", config.name)).collect();
    for member in members.iter().filter(|it| Some(it.id) != own) {
        // The names of the others only group their URLs. An unstarted member has none.
        let is_usable = !member.name.is_empty()
            && !member.name.contains([',', '='])
            && members.iter().filter(|it| it.name == member.name).count() == 1;
        let name = if is_usable { member.name.clone() } else { format!("{:x}", member.id) };
        entries.extend(member.peer_urls.iter().map(|url| format!("{name}={url}")));
    }
    entries.sort();
    entries.join(",")
}

fn has_any(member: &Member, urls: &[Url]) -> bool {
    member.peer_urls.iter().any(|url| Url::parse(url).is_ok_and(|url| urls.contains(&url)))
}

/// Returns the listed member with this member's name or one of its peer URLs.
fn find_own<'a>(config: &Config, members: &'a [Member]) -> Result<Option<&'a Member>, String> {
    let (name, urls) = (&config.name, &config.urls.advertise_peer);
    let found: Vec<_> = members.iter().filter(|it| it.name == *name || has_any(it, urls)).collect();
    match found[..] {
        [] => Ok(None),
        [only] if only.name == *name || only.name.is_empty() => Ok(Some(only)),
        _ => {
            let found: Vec<_> =
                found.iter().map(|it| format!("{:x} {:?}", it.id, it.name)).collect();
            Err(format!(
                "the name or a peer URL of {name} belongs to another member: {}. Correct the \
                 settings, or run `quorate ctl member remove ID` for a member that is gone",
                found.join(", ")
            ))
        }
    }
}

/// Returns whether the settings have a peer URL of the cluster. Its ID is no test, because a
/// restore changes it, and an empty directory has none.
fn is_known(config: &Config, members: &[Member]) -> bool {
    let mut urls = config.urls.advertise_peer.clone();
    urls.extend(config.initial_members().unwrap_or_default().into_values().flatten());
    members.iter().any(|member| has_any(member, &urls))
}

fn place(
    config: &Config,
    directory: &Directory,
    own: &Member,
    may_replace: bool,
) -> Result<Place, String> {
    let (name, id, urls) = (&config.name, own.id, &config.urls.advertise_peer);
    // A member may have voted before it has published its name, so the data decides too.
    let may_be_own_data = directory.content != Content::Empty
        && directory.identity.is_none_or(|identity| identity.member == id);
    let has_own_urls = own.peer_urls.len() == urls.len()
        && urls.iter().all(|url| has_any(own, std::slice::from_ref(url)));
    if own.name.is_empty() && has_own_urls && !may_be_own_data {
        return Ok(Place::Reserved(own.clone()));
    }
    if may_be_own_data && directory.content == Content::Intact && !may_replace {
        return Err(format!(
            "{name} is in the cluster as {id:x}, and its data looks intact, so start it. To give \
             it the data of the other members instead, pass --replace"
        ));
    }
    if !has_any(own, urls) && !may_replace {
        return Err(format!(
            "the cluster has {name} as {id:x} at {}. If this member takes its place, pass \
             --replace. Otherwise, choose another name",
            own.peer_urls.join(",")
        ));
    }
    Ok(Place::Replaces(own.clone()))
}

/// Refuses the default peer URL, which a file that was never filled in has.
fn check_reachable(config: &Config, others: &[&Member]) -> Result<(), String> {
    let urls = others.iter().flat_map(|member| &member.peer_urls);
    let mut urls = urls.filter_map(|url| Url::parse(url).ok());
    let own = &config.urls.advertise_peer;
    if own.iter().all(Url::is_local) && urls.all(|url| !url.is_local()) {
        return Err(format!(
            "the other members cannot reach {}; set ETCD_INITIAL_ADVERTISE_PEER_URLS to this \
             machine's address",
            texts(own).join(",")
        ));
    }
    Ok(())
}

/// The cluster or the start would refuse only after the old ID is gone.
fn check_learners(config: &Config, others: &[&Member]) -> Result<(), String> {
    let max = config.cluster.learners_max;
    if others.iter().filter(|member| member.is_learner).count() < max {
        return Ok(());
    }
    Err(format!(
        "--max-learners is {max}, and the cluster has no room for another learner. Wait until the \
         previous member votes, raise that limit on all members, or pass --voter"
    ))
}
