//! What the continuous backup means for a start, and for `backup delete`.

use std::fs;
use std::path::PathBuf;

use lab::testing::cluster::Cluster;
use lab::testing::ctl::Ctl;
use lab::testing::server::{Server, Setup, eventually, free_port};
use rustix::process::Signal;
use tempfile::TempDir;

const LATEST: &str = "--restore-from-backup=latest";

/// A lone member whose peer URL stays the same, and its backup.
struct Machine {
    data: PathBuf,
    store: PathBuf,
    peer: String,
    _directory: TempDir,
}

impl Machine {
    fn new() -> Self {
        let directory = TempDir::new().expect("a temporary directory");
        let [data, store] = ["data", "store"].map(|name| directory.path().join(name));
        fs::create_dir(&store).expect("writable");
        let peer = format!("http://127.0.0.1:{}", free_port());
        Self { data, store, peer, _directory: directory }
    }

    fn setup(&self) -> Setup {
        Setup::new()
            .data_dir(&self.data)
            .flag(format!("--listen-peer-urls={}", self.peer))
            .flag(format!("--initial-advertise-peer-urls={}", self.peer))
            .flag(format!("--initial-cluster=default={}", self.peer))
            .flag(format!("--backup-url={}", self.store.display()))
            .flag("--backup-interval=200ms")
    }

    /// Runs `setup`, writes `key`, and loses the data directory.
    fn write_and_lose(&self, setup: &Setup, key: &str) {
        let mut server = backed_up(setup);
        Ctl::at(server.url()).ok(&format!("put {key} value"));
        stop(&mut server);
        fs::remove_dir_all(&self.data).expect("writable");
    }

    /// Returns `CHAIN@REVISION`.
    fn latest(&self) -> String {
        let listed = Ctl::tool("utl").ok(&format!("backup list {}", self.store.display()));
        listed.rsplit_once("latest: ").expect("there is a backup").1.trim().to_owned()
    }

    fn unmount(&self) {
        fs::rename(&self.store, self.store.with_extension("away")).expect("writable");
        fs::create_dir(&self.store).expect("writable");
    }

    fn mount(&self) {
        fs::remove_dir(&self.store).expect("nothing was written to the mount point");
        fs::rename(self.store.with_extension("away"), &self.store).expect("writable");
    }
}

fn backed_up(setup: &Setup) -> Server {
    let server = setup.start();
    server.wait_for_line("stored a snapshot in the backup");
    server
}

fn stop(server: &mut Server) {
    server.signal(Signal::TERM);
    server.wait();
}

#[track_caller]
fn assert_refused(setup: &Setup, text: &str) {
    let mut server = setup.spawn();
    assert_eq!(server.wait_code(), 1, "{}", server.log());
    server.wait_for_line(text);
}

fn keys(server: &Server) -> Vec<String> {
    Ctl::at(server.url()).keys()
}

#[test]
fn no_empty_store_is_bootstrapped_beside_its_backup_without_a_new_token() {
    let machine = Machine::new();
    machine.write_and_lose(&machine.setup(), "key");
    assert_refused(&machine.setup(), "its backup has data of its cluster");
    let absent = format!("--backup-url={}/absent", machine.store.display());
    assert_refused(&machine.setup().flag(absent), "Repair the backup storage");
    assert_eq!(keys(&machine.setup().flag("--initial-cluster-token=new").start()), [""; 0]);
}

#[test]
fn the_backup_of_a_restored_cluster_counts_although_no_settings_give_its_id() {
    let machine = Machine::new();
    machine.write_and_lose(&machine.setup(), "first");
    let renewed = machine.setup().flag("--initial-cluster-token=new");
    machine.write_and_lose(&renewed.clone().flag(LATEST), "second");
    assert_refused(&renewed, "its backup has data of its cluster");
    assert_eq!(keys(&renewed.flag(LATEST).start()), ["first", "second"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_founder_is_not_stopped_by_the_chains_of_the_others() {
    let (machine, mut cluster) = (Machine::new(), Cluster::planned(3));
    for place in &mut cluster.places {
        place.flags.push(format!("--backup-url={}", machine.store.display()));
    }
    let members = cluster.list(3);
    (0..2).for_each(|number| cluster.run(number, &members, "new"));
    for server in cluster.places.iter().flat_map(|place| &place.server) {
        server.wait_for_line("stored a snapshot in the backup");
    }
    cluster.places[2].server = Some(cluster.setup(2, &members, "new").start());
    cluster.check_equal().await;
}

#[test]
fn latest_starts_empty_only_in_a_marked_directory() {
    let machine = Machine::new();
    let setup = machine.setup().flag(LATEST);
    assert_refused(&setup, "may not be mounted");
    fs::write(machine.store.join(".quorate-backup"), "").expect("writable");
    machine.write_and_lose(&setup, "key");
    machine.unmount();
    assert_refused(&setup, "may not be mounted");
    machine.mount();
    assert_eq!(keys(&setup.start()), ["key"]);
}

#[test]
fn a_restore_setting_that_was_left_in_does_not_drop_later_writes() {
    let (machine, other) = (Machine::new(), Machine::new());
    machine.write_and_lose(&machine.setup(), "first");
    let point = format!("--restore-from-backup={}", machine.latest());
    let source = format!("--restore-from-url={}", machine.store.display());
    for (machine, setup) in
        [(&other, other.setup().flag(source).flag(LATEST)), (&machine, machine.setup().flag(point))]
    {
        machine.write_and_lose(&setup, "second");
        assert_refused(&setup, "would drop what this member has backed up");
        assert_eq!(keys(&setup.flag("--initial-cluster-token=new").start()), ["first"]);
    }
}

#[test]
fn a_member_that_starts_without_its_share_waits_for_it() {
    let machine = Machine::new();
    stop(&mut backed_up(&machine.setup()));
    machine.unmount();
    let server = machine.setup().start();
    Ctl::at(server.url()).ok("put key value");
    server.wait_for_line("may not be mounted");
    machine.mount();
    server.wait_for_line("stored a snapshot in the backup");
    eventually("the write is in the backup", || machine.latest().ends_with("@2"));
}

#[test]
fn a_drill_does_not_fork_the_backup_of_a_cluster_that_runs() {
    let (machine, spare) = (Machine::new(), Machine::new());
    let production = backed_up(&machine.setup());
    let url = format!("--backup-url={}", machine.store.display());
    let mut drill = spare.setup().flag(url).flag(LATEST).spawn();
    drill.wait_for_line("whether another cluster still uses the backup");
    Ctl::at(production.url()).ok("put key value");
    assert_eq!(drill.wait_code(), 1);
    drill.wait_for_line("another cluster still writes");
    assert!(machine.latest().ends_with("@2"));
}

#[test]
fn delete_needs_apply() {
    let machine = Machine::new();
    machine.write_and_lose(&machine.setup(), "key");
    let (latest, utl) = (machine.latest(), Ctl::tool("utl"));
    let chain = latest.split('@').next().expect("it has a part");
    let delete = format!("backup delete {} --chain {chain} --force", machine.store.display());
    assert!(utl.ok(&delete).starts_with(&format!("would delete {chain}")));
    assert_eq!(machine.latest(), latest);
    utl.ok(&format!("{delete} --apply"));
    assert!(!machine.store.join(chain).exists());
}

#[test]
fn the_revisions_that_a_forced_start_skips_are_no_gap() {
    let machine = Machine::new();
    let mut server = backed_up(&machine.setup());
    let ctl = Ctl::at(server.url());
    ctl.ok("put k before");
    ctl.ok("member add lost --peer-urls=http://127.0.0.1:1");
    stop(&mut server);
    let server = backed_up(&machine.setup().flag("--force-new-cluster"));
    server.wait_for_line("the revision is raised");
    Ctl::tool("utl").ok(&format!("backup verify {}", machine.store.display()));
    let revert = format!("revert k --to-revision 2 --backup-url {}", machine.store.display());
    assert!(Ctl::at(server.url()).ok(&revert).contains("found 1 key unchanged"));
}
