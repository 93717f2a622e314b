//! The same requests to the v2 APIs of an etcd and of our binary. The etcd is 2.0, or 3.5, the last release with this API, for what
//! came later.
//!
//! Indexes differ, since each server counts other things, too. They are compared by their order: whatever has the same index
//! here has the same one there, and what is later here is later there.

mod auth;
mod waits;

use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, bail};
use http::Method;
use lab::random::Random;
use serde_json::Value;

use super::gateway::{Answer, Gateway};
use super::member::Member;
use super::seed::{Plan, Tally};

const FORM: &str = "application/x-www-form-urlencoded";
/// So many of the last requests are shown with a difference.
const RECENT: usize = 12;
/// Names of files and directories. Some are odd, and one is hidden.
const NAMES: [&str; 8] = ["a", "b", "b-c", "_h", "x%20y", "%C3%A9", "%3Cz%3E", "c"];
const VALUES: [&str; 6] = ["v", "w", "", "a+b%26c", "%3Ctag%3E", "%22q%22"];
/// A request of other kinds than those that are made up of parts.
const ODD: [&str; 16] = [
    "?recursive=x",
    "?sorted=2",
    "?dir=yes",
    "?quorum=maybe",
    "?stream=",
    "?wait=true",
    "?prevIndex=-1",
    "?prevIndex=abc",
    "?waitIndex=1.5",
    "?prevValue=",
    "?prevExist=2",
    "?ttl=abc",
    "?ttl=-1",
    "?value=%zz",
    "?dir=true&dir=false",
    "?a=1;b=2",
];

/// A node that was seen, with its name and index on both servers.
#[derive(Clone)]
struct Seen {
    paths: [String; 2],
    indexes: [u64; 2],
    /// Whether it is the node of an event, so that a watcher can ask for it.
    is_event: bool,
}

/// Both servers, the reference first.
struct Pair {
    gateways: [Gateway; 2],
    random: Random,
    /// The subject's index for each one of the reference.
    indexes: BTreeMap<u64, u64>,
    seen: VecDeque<Seen>,
    recent: VecDeque<String>,
    /// Whether the reference has what came after etcd 2.0.
    is_late: bool,
}

/// Runs one seed; a difference is the error.
pub(super) async fn run(plan: Plan<'_>, seed: u64, tally: &mut Tally) -> Result<()> {
    let is_late = is_late(plan.reference)?;
    let flags = ["--enable-v2", "--unsafe-no-fsync", "--log-level=error", "--bcrypt-cost=4"];
    let own_flags = if is_late { &flags[..] } else { &[] };
    let reference = Member::start_v2(plan.reference, own_flags).await.context("reference")?;
    let subject = Member::start_subject(plan, &["--enable-v2"]).await.context("subject")?;
    let mut pair = Pair {
        gateways: [Gateway::open(reference.port).await?, Gateway::open(subject.port).await?],
        random: Random::new(seed),
        indexes: BTreeMap::new(),
        seen: VecDeque::new(),
        recent: VecDeque::new(),
        is_late,
    };
    for _ in 0..plan.steps {
        pair.next(tally).await.with_context(|| {
            let recent: Vec<&str> = pair.recent.iter().map(String::as_str).collect();
            format!("seed {seed}, step {}, after\n    {}\n", tally.steps, recent.join("\n    "))
        })?;
    }
    Ok(())
}

/// Returns whether a binary is a later etcd than 2.0.
fn is_late(binary: &Path) -> Result<bool> {
    let version = Command::new(binary).arg("--version").output()?.stdout;
    Ok(!String::from_utf8_lossy(&version).contains("version 2.0"))
}

impl Pair {
    async fn next(&mut self, tally: &mut Tally) -> Result<()> {
        if self.is_late {
            let is_auth = self.random.chance(40);
            let authorization = auth::authorization(&mut self.random, is_auth);
            for gateway in &mut self.gateways {
                gateway.authorization.clone_from(&authorization);
            }
            if is_auth {
                let (method, url, document) = auth::request(&mut self.random);
                let (urls, documents) = ([url.clone(), url], [document.clone(), document]);
                return self
                    .step(&method, &urls, &documents, "application/json", tally)
                    .await
                    .map(drop);
            }
        }
        match self.random.weighted(&[989, 10, 1]) {
            0 => {
                let (method, urls, body) = self.request();
                self.step(&method, &urls, &body, FORM, tally).await.map(drop)
            }
            1 => self.wait(tally).await,
            _ => self.expire(tally).await,
        }
    }

    /// A node that was seen, or one that may exist.
    fn seen(&mut self) -> Seen {
        let random = &mut self.random;
        if !self.seen.is_empty() && random.chance(500) {
            return self.seen[random.below(self.seen.len())].clone();
        }
        let names = (0..=random.weighted(&[5, 4, 2])).map(|_| random.pick(&NAMES));
        let path = names.flat_map(|name| ["/", name]).collect::<String>();
        Seen { paths: [path.clone(), path], indexes: [0, 0], is_event: false }
    }

    /// Makes up a request: the method, the URL for each server, and the form.
    fn request(&mut self) -> (Method, [String; 2], [String; 2]) {
        let seen = self.seen();
        let random = &mut self.random;
        let is_root = random.chance(15);
        let path =
            |path: &String| if is_root { "/v2/keys/".into() } else { format!("/v2/keys{path}") };
        let urls = seen.paths.each_ref().map(path);
        let method = [Method::GET, Method::PUT, Method::POST, Method::DELETE, Method::HEAD]
            [random.weighted(&[30, 45, 8, 20, 1])]
        .clone();
        if random.chance(30) {
            let odd = random.pick(&ODD);
            // A watch would not end.
            let method = if odd.contains("wait") { Method::PUT } else { method };
            return (method, urls.map(|url| url + odd), Default::default());
        }
        // The event is in the history of both, or the watch would not end.
        if method == Method::GET && seen.is_event && !is_root && random.chance(200) {
            let own = seen.indexes.map(|index| format!("?wait=true&waitIndex={index}"));
            return (method, joined(urls, &own), Default::default());
        }
        let (parameters, compares_index) = parameters(random, &method, self.is_late);
        let own = if compares_index && seen.indexes[0] > 0 {
            let more = if random.chance(300) { 1_000_000 } else { 0 };
            seen.indexes.map(|index| format!("{parameters}&prevIndex={}", index + more))
        } else {
            [parameters.clone(), parameters]
        };
        if matches!(method, Method::PUT | Method::POST) && random.chance(800) {
            return (method, urls, own);
        }
        (method, joined(urls, &own.map(|own| format!("?{own}"))), Default::default())
    }

    async fn step(
        &mut self,
        method: &Method,
        urls: &[String; 2],
        bodies: &[String; 2],
        kind: &str,
        tally: &mut Tally,
    ) -> Result<Answer> {
        if self.recent.len() >= RECENT {
            self.recent.pop_front();
        }
        self.recent.push_back(format!("{method} {} {}", urls[1], bodies[1]));
        let [one, two] = &mut self.gateways;
        let (reference, subject) = tokio::join!(
            one.send(method.clone(), &urls[0], kind, &bodies[0]),
            two.send(method.clone(), &urls[1], kind, &bodies[1])
        );
        let (reference, subject) = (reference.context("reference")?, subject.context("subject")?);
        tally.count(method.as_str(), &reference.status.to_string());
        if self.is_late && reference.status == 500 {
            // etcd 3.5 cannot update a directory. It is deleted, so that both go on with the same nodes.
            for (gateway, url) in self.gateways.iter_mut().zip(urls) {
                let path = url.split('?').next().unwrap_or_default();
                let url = format!("{path}?recursive=true");
                gateway.send(Method::DELETE, &url, "", "").await?;
            }
            return Ok(reference);
        }
        self.check(&reference, &subject)?;
        if [&urls[0], &bodies[0]].iter().any(|text| text.contains("refresh=true"))
            && let Some(node) = self.seen.back_mut()
        {
            // A refresh ends no wait.
            node.is_event = false;
        }
        Ok(reference)
    }

    fn check(&mut self, reference: &Answer, subject: &Answer) -> Result<()> {
        self.compare(reference, subject).with_context(|| {
            format!(
                "reference {} {:?}\nsubject   {} {:?}",
                reference.status, reference.values, subject.status, subject.values
            )
        })
    }

    fn compare(&mut self, reference: &Answer, subject: &Answer) -> Result<()> {
        if reference.status != subject.status || reference.kind != subject.kind {
            bail!("other status or type");
        }
        match (&reference.values[..], &subject.values[..]) {
            ([], []) => Ok(()),
            ([one], [two]) => self.compare_values(one, two, ""),
            _ => bail!("another number of documents"),
        }
    }

    fn compare_values(&mut self, one: &Value, two: &Value, name: &str) -> Result<()> {
        match (one, two) {
            (Value::Object(fields), Value::Object(others)) => {
                if !fields.keys().eq(others.keys()) {
                    bail!("other fields in {name:?}");
                }
                for (name, one) in fields {
                    self.compare_values(one, &others[name], name)?;
                }
                let is_read = fields.get("action").is_none_or(|action| action == "get");
                if let Some((one, two)) = fields.get("node").zip(others.get("node")) {
                    self.note(one, two, !is_read);
                }
                Ok(())
            }
            (Value::Array(nodes), Value::Array(others)) if nodes.len() == others.len() => {
                let (nodes, others) = (in_order(nodes), in_order(others));
                nodes
                    .iter()
                    .zip(others)
                    .try_for_each(|(one, two)| self.compare_values(one, two, name))
            }
            (Value::Number(one), Value::Number(two)) if name.ends_with("Index") => {
                self.compare_indexes(one.as_u64().unwrap_or(0), two.as_u64().unwrap_or(0))
            }
            // Not the index of an event.
            (Value::Number(one), Value::Number(two)) if name == "index" => {
                if (one.as_u64() == Some(0)) == (two.as_u64() == Some(0)) {
                    Ok(())
                } else {
                    bail!("other index")
                }
            }
            // Clocks are read at other times.
            _ if name == "expiration" || name == "ttl" => Ok(()),
            (Value::String(one), Value::String(two)) if name == "cause" || name == "key" => {
                if without_numbers(one) == without_numbers(two) {
                    Ok(())
                } else {
                    bail!("other {name}")
                }
            }
            _ if one == two => Ok(()),
            _ => bail!("other {name:?}"),
        }
    }

    fn compare_indexes(&mut self, one: u64, two: u64) -> Result<()> {
        let is_after =
            self.indexes.range(..one).next_back().is_none_or(|(_, before)| *before < two);
        let is_before = self.indexes.range(one + 1..).next().is_none_or(|(_, after)| two < *after);
        let known = *self.indexes.entry(one).or_insert(two);
        if known != two || !is_after || !is_before {
            bail!("index {one} is {known} and {two}");
        }
        Ok(())
    }

    /// Remembers a node of both answers.
    fn note(&mut self, one: &Value, two: &Value, is_event: bool) {
        let path = |node: &Value| node["key"].as_str().map(escaped);
        let index = |node: &Value| node["modifiedIndex"].as_u64();
        if let (Some(first), Some(second)) = (path(one), path(two))
            && let (Some(one), Some(two)) = (index(one), index(two))
        {
            if self.seen.len() >= 40 {
                self.seen.pop_front();
            }
            self.seen.push_back(Seen { paths: [first, second], indexes: [one, two], is_event });
        }
    }
}

fn joined([one, two]: [String; 2], [first, second]: &[String; 2]) -> [String; 2] {
    [one + first, two + second]
}

/// Makes up the parameters of a request, and whether an index is compared, too.
fn parameters(random: &mut Random, method: &Method, is_late: bool) -> (String, bool) {
    // etcd 2.0 ignores what is compared if the node has to exist. Later releases do not.
    let must_exist = *method == Method::PUT && random.chance(100);
    let compares = (is_late || !must_exist) && matches!(*method, Method::PUT | Method::DELETE);
    let mut parameters = Vec::new();
    let likely: &[(u64, &str)] = match *method {
        Method::PUT if must_exist => &[(1000, "prevExist=true"), (100, "ttl=1000")],
        Method::PUT => {
            &[(120, "dir=true"), (60, "prevExist=false"), (100, "ttl=1000"), (20, "ttl=")]
        }
        Method::DELETE => &[(300, "recursive=true"), (300, "dir=true")],
        Method::POST => &[(100, "dir=true")],
        _ => &[(400, "recursive=true"), (300, "sorted=true"), (200, "quorum=true")],
    };
    for (permille, text) in likely {
        if random.chance(*permille) {
            parameters.push((*text).to_owned());
        }
    }
    let is_write = matches!(*method, Method::PUT | Method::POST);
    let is_refresh = is_late && *method == Method::PUT && random.chance(50);
    if is_refresh {
        // With this, etcd replaces the file by a directory.
        parameters.retain(|parameter| parameter != "dir=true");
        parameters.push("refresh=true&ttl=1000".to_owned());
    }
    if is_late && random.chance(30) {
        parameters.push("noValueOnSuccess=true".to_owned());
    }
    let (value, previous) = (random.pick(&VALUES), random.pick(&["v", "w", "%3Ctag%3E"]));
    let mut maybe = |permille, text: String| {
        if random.chance(permille) {
            parameters.push(text);
        }
    };
    if is_write {
        maybe(if is_refresh { 50 } else { 900 }, format!("value={value}"));
    }
    if compares {
        maybe(120, format!("prevValue={previous}"));
    }
    (parameters.join("&"), compares && random.chance(150))
}

/// Nodes in the order of their keys. Those that are named after an index are in its order.
fn in_order(nodes: &[Value]) -> Vec<&Value> {
    let mut nodes: Vec<&Value> = nodes.iter().collect();
    nodes.sort_by_key(|node| {
        let key = node["key"].as_str().unwrap_or_default();
        (without_numbers(key), node["createdIndex"].as_u64())
    });
    nodes
}

/// Replaces each number by the same sign: it is an index, or the name of a node that was made from one.
fn without_numbers(text: &str) -> String {
    let mut out = String::new();
    for c in text.chars() {
        if !c.is_ascii_digit() {
            out.push(c);
        } else if !out.ends_with('#') {
            out.push('#');
        }
    }
    out
}

fn escaped(path: &str) -> String {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/-_.".contains(&byte);
    path.bytes()
        .map(|byte| if plain(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") })
        .collect()
}
