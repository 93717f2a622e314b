//! Data directories of earlier releases: today's server starts on each and reads from it what its own release did.
//!
//! Each is in `testdata/releases/`: the files of a member that was killed (`<release>`) or stopped (`<release>-stopped`, with its backup), compressed, and
//! `expected`, what that release answered before. `docs/internals/releases.md` says how a release adds its own.

use std::fmt::Write as _;
use std::io::{Read as _, Write as _};
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use lab::testing::client::Client;
use lab::testing::http1;
use lab::testing::server::{Server, Setup};
use proto::authpb::{Permission, permission};
use proto::etcdserverpb::{
    AlarmRequest, AlarmType, AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest,
    AuthRoleGetRequest, AuthRoleGrantPermissionRequest, AuthRoleListRequest, AuthUserAddRequest,
    AuthUserGetRequest, AuthUserGrantRoleRequest, AuthUserListRequest, AuthenticateRequest,
    CompactionRequest, DeleteRangeRequest, HashKvRequest, LeaseGrantRequest, LeaseLeasesRequest,
    LeaseRevokeRequest, LeaseTimeToLiveRequest, MemberAddRequest, MemberListRequest,
    MemberRemoveRequest, PutRequest, RangeRequest, alarm_request,
};
use rustix::process::Signal;
use tempfile::TempDir;

/// Names the release whose data is to be recorded, with the binary of `QUORATE_BINARY`.
pub(crate) const RECORD: &str = "QUORATE_RELEASE";
const DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/releases");
/// A value that is written when the backend commits nothing any more.
const LAST_VALUE: &str = "only in the write-ahead log";
/// Keeps everything that is written from then on out of the backend.
const NO_COMMITS: &str = "--backend-batch-interval=1h";
/// The beginning of a dictionary of zstd.
const DICTIONARY_MAGIC: [u8; 4] = 0xEC30_A437_u32.to_le_bytes();
const PASSWORD: &str = "secret";

fn setup(data: &Path) -> Setup {
    Setup::new().data_dir(data).flag("--enable-v2")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_data_of_earlier_releases_is_upgraded() {
    if let Ok(release) = std::env::var(RECORD) {
        record(&Path::new(DIRECTORY).join(&release), Signal::KILL).await;
        record(&Path::new(DIRECTORY).join(format!("{release}-stopped")), Signal::TERM).await;
    }
    let mut releases = 0;
    for entry in std::fs::read_dir(DIRECTORY).expect("there is one") {
        let release = entry.expect("readable").path();
        let expected = std::fs::read_to_string(release.join("expected")).expect("readable");
        let copy = unpack_directory(&release);
        if copy.path().join("backup").exists() {
            check_backup(&copy.path().join("backup"), &expected).await;
        }
        let mut server = setup(copy.path()).start();
        let client = Client::connect(&server).await;
        if expected.contains("\nuser root") {
            disable_authentication(&client).await;
        }
        assert_eq!(describe(&server).await, expected, "{}", release.display());
        // It can be written, and what is written is there after a crash.
        alarm(&client, alarm_request::AlarmAction::Deactivate).await;
        client.put("new", "value").await.expect("acknowledged");
        let written = describe(&server).await;
        server.kill();
        assert_eq!(describe(&setup(copy.path()).start()).await, written);
        releases += 1;
    }
    assert!(releases > 0, "no data in {DIRECTORY}");
}

/// Restores a backup, which has the last keys, leases, users and v2 nodes, but no history, members or alarms.
async fn check_backup(store: &Path, expected: &str) {
    let data = TempDir::new().expect("a temporary directory");
    let url = format!("--restore-from-url=file://{}", store.display());
    let server = setup(data.path()).flag(url).flag("--restore-from-backup=latest").start();
    disable_authentication(&Client::connect(&server).await).await;
    let restored = |text: &str| -> Vec<String> {
        let is_kept =
            |line: &&str| ["lease ", "user ", "role ", "v2 "].iter().any(|it| line.starts_with(it));
        let last_keys = text.lines().rev().take_while(|line| line.starts_with("  "));
        text.lines().filter(is_kept).chain(last_keys).map(str::to_owned).collect()
    };
    assert_eq!(restored(&describe(&server).await), restored(expected));
}

/// Makes a data directory with all that a release may leave behind, and writes it to `release`. The member ends by `signal`.
async fn record(release: &Path, signal: Signal) {
    // What a release has written is never replaced.
    if release.join("expected").exists() {
        return;
    }
    let data = TempDir::new().expect("a temporary directory");
    let store = TempDir::new().expect("a temporary directory");
    let backup = format!("--backup-url=file://{}", store.path().display());
    let mut server = setup(data.path()).flag(&backup).start();
    let client = Client::connect(&server).await;
    write_compressed(&client).await;
    write_history(&client).await;
    put(&client, "\0quorate/prefix/key/", r#"{"bytes":1000000,"keys":100}"#, 0).await;
    write_v2_nodes(&server).await;
    add_users(&client).await;
    change_members(&client).await;
    server.signal(Signal::TERM);
    server.wait();

    let mut server = setup(data.path()).flag(NO_COMMITS).flag(backup).start();
    let client = Client::connect(&server).await;
    for number in 0..5 {
        put(&client, &format!("late/{number}"), LAST_VALUE, 7).await;
    }
    client.lease().lease_grant(LeaseGrantRequest { ttl: 5000, id: 10 }).await.expect("granted");
    alarm(&client, alarm_request::AlarmAction::Activate).await;
    let expected = describe(&server).await;
    client.auth().auth_enable(AuthEnableRequest {}).await.expect("root is there");
    server.signal(signal);
    server.wait();

    let database = std::fs::read(data.path().join("member/snap/db")).expect("readable");
    let is_there = database.windows(LAST_VALUE.len()).any(|part| part == LAST_VALUE.as_bytes());
    assert_eq!(is_there, signal == Signal::TERM, "whether the last writes are in the backend");
    assert!(database.windows(4).any(|part| part == DICTIONARY_MAGIC), "no dictionary");
    for checkpoint in ["db.index", "db.sums"] {
        assert!(data.path().join("member/snap").join(checkpoint).exists(), "{checkpoint}");
    }
    for file in files(&data.path().join("member")) {
        let path = file.strip_prefix(data.path()).expect("it is below");
        pack(&file, &release.join(format!("{}.gz", path.display())));
    }
    // The backup of a killed member lacks its last writes.
    if signal == Signal::TERM {
        for file in files(store.path()) {
            let path = file.strip_prefix(store.path()).expect("it is below");
            pack(&file, &release.join(format!("backup/{}.gz", path.display())));
        }
    }
    std::fs::write(release.join("expected"), expected).expect("written");
}

async fn put(client: &Client, key: &str, value: &str, lease: i64) {
    let put = PutRequest {
        key: key.to_owned().into(),
        value: value.to_owned().into(),
        lease,
        ..PutRequest::default()
    };
    client.kv().put(put).await.expect("acknowledged");
}

/// Leaves a value that is compressed with a dictionary.
async fn write_compressed(client: &Client) {
    let object = |number: usize| {
        format!(r#"{{"kind":"Pod","name":"web-{number}","image":"registry.example.com/web"}}"#)
    };
    // A dictionary is trained on the first 2 MiB. Each compaction waits for a commit.
    for round in 0..40 {
        let mut revision = 0;
        for number in 0..25 {
            let value: String = (0..60).map(|part| object(round * number + part)).collect();
            revision = client.put("object", value).await.expect("acknowledged");
        }
        let compact = CompactionRequest { revision, physical: true };
        client.kv().compact(compact).await.expect("compacted");
    }
    put(client, "object", &(0..6).map(object).collect::<String>(), 0).await;
}

/// Leases, keys with several versions, deleted ones, and a compaction.
async fn write_history(client: &Client) {
    for (id, ttl) in [(7, 86_400), (8, 1000), (-9, 3000), (11, 3000)] {
        client.lease().lease_grant(LeaseGrantRequest { ttl, id }).await.expect("granted");
    }
    let mut revision = 0;
    for round in 0..3 {
        for number in 0..8 {
            let lease = [0, 0, 7, 11][number % 4];
            put(client, &format!("key/{number}"), &format!("{round}").repeat(99), lease).await;
        }
        let delete = DeleteRangeRequest {
            key: "key/1".into(),
            range_end: format!("key/{}", 2 + round).into(),
            ..DeleteRangeRequest::default()
        };
        client.kv().delete_range(delete).await.expect("acknowledged");
        revision = client.put("empty", "").await.expect("acknowledged");
    }
    client.lease().lease_revoke(LeaseRevokeRequest { id: 11 }).await.expect("revoked");
    let compact = CompactionRequest { revision: revision - 12, physical: true };
    client.kv().compact(compact).await.expect("compacted");
}

/// Files, directories, an in-order key, a hidden file, and a user of the v2 API.
async fn write_v2_nodes(server: &Server) {
    let form = "application/x-www-form-urlencoded";
    for (request, kind, body) in [
        ("PUT /v2/keys/dir/file", form, "value=one"),
        ("PUT /v2/keys/dir/file", form, "value=two"),
        ("PUT /v2/keys/dir/_hidden", form, "value=three"),
        ("PUT /v2/keys/empty", form, "dir=true"),
        ("POST /v2/keys/queue", form, "value=four"),
        ("PUT /v2/auth/users/old", "application/json", r#"{"user":"old","password":"secret"}"#),
    ] {
        let head = format!("{request} HTTP/1.1\r\nHost: localhost\r\nContent-Type: {kind}");
        let response = http1::request(server.address(), &head, body).await;
        assert!(matches!(response.status, 200 | 201), "{request}: {response:?}");
    }
}

async fn add_users(client: &Client) {
    let mut auth = client.auth();
    auth.role_add(AuthRoleAddRequest { name: "reader".to_owned() }).await.expect("new");
    let perm_type = permission::Type::Read.into();
    let perm = Some(Permission { perm_type, key: "key/".into(), range_end: "key0".into() });
    let grant = AuthRoleGrantPermissionRequest { name: "reader".to_owned(), perm };
    auth.role_grant_permission(grant).await.expect("a valid range");
    for (name, role) in [("root", "root"), ("guest", "reader")] {
        let (name, role, password) = (name.to_owned(), role.to_owned(), PASSWORD.to_owned());
        let user = AuthUserAddRequest { name: name.clone(), password, ..Default::default() };
        auth.user_add(user).await.expect("new");
        auth.user_grant_role(AuthUserGrantRoleRequest { user: name, role }).await.expect("granted");
    }
}

/// Succeeds only if authentication is enabled, and root has its password.
async fn disable_authentication(client: &Client) {
    let root = AuthenticateRequest { name: "root".to_owned(), password: PASSWORD.to_owned() };
    let token = client.auth().authenticate(root).await.expect("accepted").into_inner().token;
    let mut disable = tonic::Request::new(AuthDisableRequest {});
    disable.metadata_mut().insert("token", token.parse().expect("letters and digits"));
    client.auth().auth_disable(disable).await.expect("root may");
}

/// One member that was removed, and one that has no vote yet, so that the first one can start alone.
async fn change_members(client: &Client) {
    for (is_removed, port) in [(true, 1), (false, 2)] {
        // An id comes from the URLs, and that of a removed member is not used again.
        let peer_urls = vec![format!("http://127.0.0.1:{port}")];
        let add = MemberAddRequest { peer_urls, is_learner: true };
        let added = client.cluster().member_add(add).await.expect("added").into_inner();
        let id = added.member.expect("always there").id;
        if is_removed {
            client.cluster().member_remove(MemberRemoveRequest { id }).await.expect("removed");
        }
    }
}

async fn alarm(client: &Client, action: alarm_request::AlarmAction) {
    let request =
        AlarmRequest { action: action.into(), alarm: AlarmType::Nospace.into(), member_id: 0 };
    client.maintenance().alarm(request).await.expect("acknowledged");
}

/// What a server answers about its data, one line for each thing.
async fn describe(server: &Server) -> String {
    let client = &Client::connect(server).await;
    let mut text = String::new();
    let hash = client.maintenance().hash_kv(HashKvRequest { revision: 0 }).await;
    let hash = hash.expect("it serves").into_inner();
    let revision = hash.header.expect("always there").revision;
    writeln!(text, "revision {revision}, compacted {}", hash.compact_revision).expect("text");
    describe_cluster(client, &mut text).await;
    describe_users(client, &mut text).await;
    describe_v2(server, &mut text).await;
    for at in hash.compact_revision..=revision {
        let then = client.maintenance().hash_kv(HashKvRequest { revision: at }).await;
        let then = then.expect("it serves").into_inner().hash;
        writeln!(text, "revision {at}: hash {then}").expect("text");
        if at != hash.compact_revision && at != revision {
            continue;
        }
        let everything = RangeRequest {
            key: b"\0".as_slice().into(),
            range_end: b"\0".as_slice().into(),
            revision: at,
            ..RangeRequest::default()
        };
        let range = client.kv().range(everything).await.expect("it serves").into_inner();
        for kv in range.kvs {
            writeln!(text, "  {kv:?}").expect("text");
        }
    }
    text
}

async fn describe_cluster(client: &Client, text: &mut String) {
    let request = MemberListRequest { linearizable: true };
    let members = client.cluster().member_list(request).await.expect("it serves").into_inner();
    for member in members.members {
        let (id, name, is_learner) = (member.id, member.name, member.is_learner);
        writeln!(text, "member {id:x} {name:?}, learner: {is_learner}").expect("text");
    }
    let get = alarm_request::AlarmAction::Get.into();
    let request = AlarmRequest { action: get, ..AlarmRequest::default() };
    let alarms = client.maintenance().alarm(request).await.expect("it serves").into_inner();
    writeln!(text, "alarms {:?}", alarms.alarms).expect("text");
    let leases = client.lease().lease_leases(LeaseLeasesRequest {}).await.expect("it serves");
    let mut ids: Vec<i64> = leases.into_inner().leases.iter().map(|lease| lease.id).collect();
    ids.sort_unstable();
    for id in ids {
        let request = LeaseTimeToLiveRequest { id, keys: true };
        let lease = client.lease().lease_time_to_live(request).await.expect("it serves");
        let mut lease = lease.into_inner();
        lease.keys.sort_unstable();
        writeln!(text, "lease {id}, {} s, keys {:?}", lease.granted_ttl, lease.keys).expect("text");
    }
}

async fn describe_users(client: &Client, text: &mut String) {
    let mut auth = client.auth();
    for name in auth.user_list(AuthUserListRequest {}).await.expect("it serves").into_inner().users
    {
        let user = auth.user_get(AuthUserGetRequest { name: name.clone() }).await.expect("listed");
        writeln!(text, "user {name}, roles {:?}", user.into_inner().roles).expect("text");
    }
    for role in auth.role_list(AuthRoleListRequest {}).await.expect("it serves").into_inner().roles
    {
        let found = auth.role_get(AuthRoleGetRequest { role: role.clone() }).await.expect("listed");
        writeln!(text, "role {role}: {:?}", found.into_inner().perm).expect("text");
    }
}

async fn describe_v2(server: &Server, text: &mut String) {
    for path in
        ["keys/dir?sorted=true", "keys/dir/_hidden", "keys/empty", "keys/queue", "auth/users/old"]
    {
        let response = http1::get(server.address(), &format!("/v2/{path}")).await;
        if response.status == 200 {
            let body = response.unchunked().unwrap_or(response.body);
            writeln!(text, "v2 {path}: {}", body.trim_end()).expect("text");
        }
    }
}

/// All files below `directory` that a copy needs.
fn files(directory: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(directory).expect("readable") {
        let path = entry.expect("readable").path();
        if path.is_dir() {
            files.extend(self::files(&path));
        } else if path.file_name() != Some("lock".as_ref()) {
            files.push(path);
        }
    }
    files
}

/// Compresses a file: its length in 8 bytes, then its content without the zeros at its end, of which a log has many.
fn pack(from: &Path, to: &Path) {
    let content = std::fs::read(from).expect("readable");
    let end = content.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    std::fs::create_dir_all(to.parent().expect("it is below")).expect("created");
    let file = std::fs::File::create(to).expect("created");
    let mut encoder = GzEncoder::new(file, Compression::best());
    encoder.write_all(&(content.len() as u64).to_le_bytes()).expect("written");
    encoder.write_all(&content[..end]).expect("written");
    encoder.finish().expect("written");
}

/// Returns a data directory with the compressed files below `recorded`.
pub(crate) fn unpack_directory(recorded: &Path) -> TempDir {
    let copy = TempDir::new().expect("a temporary directory");
    for file in files(recorded).into_iter().filter(|file| file.extension() == Some("gz".as_ref())) {
        let path = file.strip_prefix(recorded).expect("it is below").with_extension("");
        unpack(&file, &copy.path().join(path));
    }
    copy
}

fn unpack(from: &Path, to: &Path) {
    let mut decoder = GzDecoder::new(std::fs::File::open(from).expect("readable"));
    let mut len = [0; 8];
    decoder.read_exact(&mut len).expect("a length");
    std::fs::create_dir_all(to.parent().expect("it is below")).expect("created");
    let mut file = std::fs::File::create(to).expect("created");
    std::io::copy(&mut decoder, &mut file).expect("written");
    file.set_len(u64::from_le_bytes(len)).expect("a longer file");
}
