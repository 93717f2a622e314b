//! `member join`, with the settings in a file of variables, as the packages have them.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, symlink};
use std::path::{Path, PathBuf};

use lab::testing::cluster::Cluster;
use lab::testing::ctl::Ctl;
use lab::testing::server::{Server, Setup, eventually, free_port};
use tempfile::TempDir;

const NOBODY: u32 = 65534;

/// The machine of one member.
struct Machine {
    directory: TempDir,
    client: String,
}

impl Machine {
    fn with(settings: &str, client: &str) -> Self {
        let machine = Self { directory: TempDir::new().expect("made"), client: client.into() };
        let data = machine.path("data");
        let settings = format!("# Kept.\nETCD_DATA_DIR=\"{}\"\n{settings}", data.display());
        fs::write(machine.path("env"), settings).expect("written");
        machine
    }

    /// Has the settings of a new cluster, of `others` and this member.
    fn at(name: &str, client: &str, peer: &str, others: &str) -> Self {
        let settings = format!(
            "ETCD_NAME={name}\nETCD_LISTEN_CLIENT_URLS={client}\n\
             ETCD_ADVERTISE_CLIENT_URLS={client}\nETCD_LISTEN_PEER_URLS={peer}\n\
             ETCD_INITIAL_ADVERTISE_PEER_URLS={peer}\nETCD_INITIAL_CLUSTER={others},{name}={peer}\n"
        );
        Self::with(&settings, client)
    }

    fn new(name: &str, others: &str) -> Self {
        Self::at(name, &url("http"), &url("http"), others)
    }

    /// Has the settings and the directory of the last member of `cluster`.
    fn last_of(cluster: &Cluster) -> Self {
        let last = cluster.places.len() - 1;
        let place = &cluster.places[last];
        let machine = Self::at(&place.name, &place.client, &place.peer, &cluster.list(last));
        symlink(cluster.data(last), machine.path("data")).expect("linked");
        machine
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn settings(&self) -> String {
        fs::read_to_string(self.path("env")).expect("it is there")
    }

    fn set(&self, line: &str) {
        fs::write(self.path("env"), format!("{}{line}\n", self.settings())).expect("written");
    }

    fn join(&self, flags: &str) -> String {
        format!("member join {} {flags}", self.path("env").display()).trim_end().to_owned()
    }

    fn start(&self) -> Server {
        let line = format!("set -a; . {}", self.path("env").display());
        Setup::exact(Vec::new()).client_url(&self.client).after_shell(&line).start()
    }

    /// Checks that `--apply` fails with `error`, and changes nothing on this machine.
    #[track_caller]
    fn is_refused(&self, ctl: &Ctl, flags: &str, error: &str) {
        let before = (self.settings(), names(&self.path("data")));
        ctl.fails(&self.join(&format!("--apply {flags}")), error);
        assert_eq!((self.settings(), names(&self.path("data"))), before);
    }
}

fn url(scheme: &str) -> String {
    format!("{scheme}://127.0.0.1:{}", free_port())
}

fn names(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let mut names: Vec<_> = entries.map(|it| it.file_name().display().to_string()).collect();
    names.sort();
    names
}

fn wait_for_voters(ctl: &Ctl, count: usize) {
    eventually("all members vote", || {
        let list = ctl.ok("member list");
        let voters = list.lines().filter(|it| it.contains(" started") && it.ends_with("false"));
        voters.count() == count && list.lines().count() == count
    });
}

#[tokio::test]
async fn a_new_member_joins_without_stopping_a_single_voter() {
    let cluster = Cluster::start(1).await;
    let (ctl, machine) =
        (Ctl::at(&cluster.places[0].client), Machine::new("new", &cluster.list(1)));
    fs::set_permissions(machine.path("env"), fs::Permissions::from_mode(0o640)).unwrap();
    let before = machine.settings();
    let plan = ctl.ok(&machine.join(""));
    assert!(plan.contains("has no data") && plan.ends_with("Repeat with --apply.\n"), "{plan}");
    assert_eq!((machine.settings(), cluster.members(0).await.len()), (before, 1));

    ctl.ok(&machine.join("--apply"));
    ctl.ok("put key value");
    let (settings, members) = (machine.settings(), cluster.members(0).await);
    assert!(settings.starts_with("# Kept.") && settings.ends_with("STATE=existing\n"));
    assert_eq!(machine.path("env").metadata().unwrap().mode() & 0o777, 0o640);
    assert!(ctl.ok(&machine.join("--apply")).contains("1. Keep the unstarted member"));
    assert_eq!((machine.settings(), cluster.members(0).await), (settings, members));
    Machine::new("next", &cluster.list(1)).is_refused(&ctl, "", "no room for another learner");

    let _server = machine.start();
    wait_for_voters(&ctl, 2);
    assert_eq!(Ctl::at(&machine.client).keys(), ["key"]);
}

#[tokio::test]
async fn a_member_is_replaced_only_if_it_is_stopped_and_the_operator_means_it() {
    let mut cluster = Cluster::start(3).await;
    let (ctl, machine) = (Ctl::at(&cluster.places[0].client), Machine::last_of(&cluster));
    let (old, members) = (cluster.id(2).await, cluster.members(0).await);
    ctl.ok("put key value");
    machine.is_refused(&ctl, "--replace", "stop the member first");
    let place = &cluster.places[2];
    Machine::at("m2", &place.client, &place.peer, &cluster.list(2)).is_refused(
        &ctl,
        "",
        "a process listens there",
    );
    let namesake = Machine::new("m2", &cluster.list(2));
    namesake.is_refused(&ctl, "--replace", "still runs at");
    namesake.is_refused(&Ctl::at(&place.client), "--replace", "itself has responded");

    cluster.stop(2);
    cluster.wait_for_leader().await;
    let place = &cluster.places[2];
    namesake.is_refused(&ctl, "", "If this member takes its place");
    Machine::at("other", &place.client, &place.peer, &cluster.list(2)).is_refused(
        &ctl,
        "--replace",
        "belongs to another member",
    );
    machine.is_refused(&ctl, "", "its data looks intact");
    machine.is_refused(&Ctl::at(&machine.client), "--replace", "has to name other members");
    let foreign = Setup::new().start();
    machine.is_refused(&Ctl::at(foreign.url()), "--replace", "may be of another cluster");
    assert_eq!(cluster.members(0).await.len(), members.len());

    assert!(ctl.ok(&machine.join("--replace --apply")).contains(&format!("old member {old:x}")));
    assert_eq!(names(&machine.path("data")), ["before-join"]);
    let aside = machine.path("data/before-join");
    let report = Ctl::tool("utl").ok(&format!("check --data-dir {}", aside.display()));
    assert!(report.contains(&format!("member    {old:x}")), "{report}");
    let _server = machine.start();
    wait_for_voters(&ctl, 3);
    assert_eq!(Ctl::at(&machine.client).keys(), ["key"]);
}

#[tokio::test]
async fn a_member_that_the_quorum_needs_keeps_its_place_and_its_data() {
    let mut cluster = Cluster::start(2).await;
    cluster.stop(1);
    let ctl = Ctl::at(&cluster.places[0].client).with("--command-timeout=1s");
    Machine::last_of(&cluster).is_refused(&ctl, "--replace", "needs a quorum without this member");
}

#[tokio::test]
async fn a_second_run_finishes_a_join_that_the_cluster_has_refused() {
    let mut cluster = Cluster::start(3).await;
    let (ctl, machine) = (Ctl::at(&cluster.places[0].client), Machine::last_of(&cluster));
    // The settings allow a second learner, but the cluster does not.
    machine.set("ETCD_MAX_LEARNERS=2");
    let add = format!("member add first --learner --peer-urls {}", url("http"));
    eventually("the members have settled", || ctl.start(&add).wait().code == Some(0));
    cluster.stop(2);
    cluster.wait_for_leader().await;
    fs::remove_dir_all(machine.path("data/member/wal")).unwrap();
    ctl.ok("user add app:secret");
    let root = ctl.enable_auth();
    ctl.with("--user=app:secret").fails(&machine.join("--apply"), "a user with the role root");
    assert!(machine.path("data/member/snap/db").exists());

    let plan = root.fails(&machine.join("--apply"), "Raise --max-learners");
    assert!(plan.contains("has damaged or incomplete data"), "{plan}");
    let plan = root.ok(&machine.join("--apply --voter"));
    assert!(plan.contains("\n1. Add ") && machine.path("data/before-join/member/snap/db").exists());
    let _server = machine.start();
    assert!(Ctl::at(&machine.client).with("--user=root:secret").ok("user list").contains("app"));
}

#[tokio::test]
async fn links_and_owners_stay_and_earlier_data_is_kept() {
    let cluster = Cluster::start(1).await;
    let (ctl, machine) =
        (Ctl::at(&cluster.places[0].client), Machine::new("new", &cluster.list(1)));
    for path in ["data/member", "data/before-join", "data/lost+found", "disk"] {
        fs::create_dir_all(machine.path(path)).unwrap();
    }
    symlink(machine.path("disk"), machine.path("data/member/snap")).unwrap();
    fs::write(machine.path("disk/db"), "damaged").unwrap();
    if rustix::process::geteuid().is_root() {
        chown(machine.path("disk"), Some(NOBODY), Some(NOBODY)).unwrap();
    }
    ctl.ok(&machine.join("--learner --apply"));
    assert_eq!(fs::read(machine.path("disk/before-join-2/db")).unwrap(), b"damaged");
    assert_eq!(names(&machine.path("data")), ["before-join", "lost+found", "member"]);
    let [disk, aside] =
        ["disk", "disk/before-join-2"].map(|it| machine.path(it).metadata().unwrap());
    assert_eq!((aside.uid(), aside.gid(), aside.mode() & 0o777), (disk.uid(), disk.gid(), 0o700));
    let _server = machine.start();
    assert_eq!(names(&machine.path("disk"))[..2], ["before-join-2", "db"]);
}

#[tokio::test]
async fn settings_that_cannot_be_edited_or_understood_are_refused() {
    let cluster = Cluster::start(1).await;
    let ctl = Ctl::at(&cluster.places[0].client);
    for (line, error) in [
        ("ETCD_DATA_DIR=data", "an absolute path"),
        ("ETCD_FORCE_NEW_CLUSTER=true", "a cluster of its own"),
        ("ETCD_HEARTBEAT_INTERVAL=soon", "ETCD_HEARTBEAT_INTERVAL"),
        ("export ETCD_WAL_DIR=/wal", "systemd ignores"),
        ("DAEMON_ARGS=--wal-dir=/wal", "only some units"),
        ("QUORATE_ARGS=--initial-cluster-state=new", "initial-cluster-state: existing"),
    ] {
        let machine = Machine::new("new", &cluster.list(1));
        machine.set(line);
        machine.is_refused(&ctl, "", error);
    }
    let (client, peer) = (url("http"), url("http"));
    let machine = Machine::with("", &client);
    machine.is_refused(&ctl, "", "set ETCD_NAME");

    let (file, members) = (machine.path("yaml"), format!("{},new={peer}", cluster.list(1)));
    let yaml = format!(
        "name: new\ndata-dir: {}\nlisten-client-urls: {client}\nadvertise-client-urls: {client}\n\
         listen-peer-urls: {peer}\ninitial-advertise-peer-urls: {peer}\n\
         initial-cluster: {members}\n",
        machine.path("data").display()
    );
    fs::write(&file, &yaml).unwrap();
    ctl.fails(&format!("member join {}", file.display()), "ETCD_CONFIG_FILE=PATH");
    machine.set(&format!("ETCD_CONFIG_FILE={}", file.display()));
    machine.is_refused(&ctl, "", &format!("initial-cluster: {members}"));
    assert_eq!(cluster.members(0).await.len(), 1);
    fs::write(&file, yaml + "initial-cluster-state: existing\n").unwrap();
    ctl.ok(&machine.join("--apply"));
    let _server = machine.start();
    wait_for_voters(&ctl, 2);
}

#[test]
fn a_former_cluster_of_one_joins_with_tls_and_a_separate_log() {
    let certs = TempDir::new().unwrap();
    let folder = certs.path().display();
    Ctl::tool("certs").ok(&format!("--dir={folder} m1 m2 --client root"));
    let peers = [url("https"), url("https")];
    let [first, second] = [("m1", &peers[0]), ("m2", &peers[1])].map(|(name, peer)| {
        let machine = Machine::at(name, &url("https"), peer, "");
        let issued = fs::read_to_string(certs.path().join(format!("{name}.env"))).unwrap();
        let tls = issued.lines().filter(|line| line.contains("_FILE=") || line.contains("_AUTH="));
        tls.for_each(|line| machine.set(line));
        machine
    });
    let at = |machine: &Machine| {
        Ctl::at(&machine.client)
            .with(&format!("--cacert={folder}/client-ca.pem"))
            .with(&format!("--cert={folder}/root.pem"))
            .with(&format!("--key={folder}/root.key"))
    };
    let wal = second.path("wal");
    second.set(&format!("ETCD_WAL_DIR={}", wal.display()));
    let (_first, mut former) = (first.start(), second.start());
    at(&first).ok("put kept value");
    at(&second).ok("put former value");
    former.kill();

    second.is_refused(&at(&first), "", "may be of another cluster");
    second.set(&format!("ETCD_INITIAL_CLUSTER=m1={},m2={}", peers[0], peers[1]));
    at(&first).ok(&second.join("--apply"));
    assert_eq!(second.settings().matches("ETCD_INITIAL_CLUSTER=").count(), 1);
    let _second = second.start();
    wait_for_voters(&at(&first), 2);
    assert_eq!(at(&second).keys(), ["kept"]);
    let [data, wal] = [second.path("data"), wal].map(|it| it.join("before-join"));
    let check = format!("check --data-dir {} --wal-dir {}", data.display(), wal.display());
    assert!(Ctl::tool("utl").ok(&check).contains("would succeed"));
}
