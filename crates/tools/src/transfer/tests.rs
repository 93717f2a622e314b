//! Arbitrary keys through each format, and files as people save them.

use std::collections::BTreeMap;
use std::fs;

use proptest::prelude::*;

use super::output::Output;
use super::*;

type Keys = BTreeMap<Vec<u8>, Vec<u8>>;

fn keys_at(path: &Path, format: Format) -> Result<Keys, String> {
    let mut entries =
        read(path, &Options::new(format, 10_000)).map_err(|error| error.to_string())?;
    let mut keys = Keys::new();
    for index in 0..entries.all.len() {
        keys.insert(entries.all[index].name.to_vec(), entries.value(index).unwrap().to_vec());
    }
    Ok(keys)
}

fn parse(format: Format, bytes: &[u8]) -> Result<Keys, String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), bytes).unwrap();
    keys_at(file.path(), format)
}

fn export(keys: &Keys, path: &Path, format: Format) -> io::Result<()> {
    let mut output = Output::create(path, format, false)?;
    for (name, value) in keys {
        output.add(name, value)?;
    }
    output.finish()
}

fn bytes() -> impl Strategy<Value = Vec<u8>> {
    let pieces = vec![
        "a", "b", "/", ".", "..", ".git", "\n", "\r", "\t", " ", "no", "1.10", "~", "<<", "#",
        ": ", "- ", "---", "\"", "\\", "$base64:", "\0", "\u{85}", "\u{a0}", "\u{2028}",
        "\u{feff}", "\u{ffff}", "👩",
    ];
    let tricky =
        prop::collection::vec(prop::sample::select(pieces), 0..7).prop_map(|all| all.concat());
    prop_oneof![
        4 => tricky.prop_map(String::into_bytes),
        4 => "[ab]{1,2}(/[ab]{1,2}){0,2}".prop_map(String::into_bytes),
        3 => "([a #:-]{0,3}\n){1,4}a?".prop_map(String::into_bytes),
        2 => any::<String>().prop_map(String::into_bytes),
        2 => prop::collection::vec(any::<u8>(), 0..20),
        1 => (990..1040_usize).prop_map(|length| vec![b'x'; length]),
    ]
}

fn fits_a_folder(keys: &Keys) -> bool {
    keys.keys().all(|name| {
        let is_file_name = |part: &[u8]| {
            (1..=255).contains(&part.len())
                && part != b"."
                && part != b".git"
                && !part.starts_with(b"..")
        };
        let as_folder = [name, &b"/"[..]].concat();
        !name.contains(&0)
            && name.split(|byte| *byte == b'/').all(is_file_name)
            && !keys.keys().any(|other| other.starts_with(&as_folder))
    })
}

proptest! {
    #[test]
    fn an_import_gives_the_exported_bytes(keys in prop::collection::btree_map(bytes(), bytes(), 0..5)) {
        for format in [Format::Json, Format::Yaml, Format::Folder] {
            let parent = tempfile::tempdir().unwrap();
            let path = parent.path().join("export");
            let fits = format != Format::Folder || fits_a_folder(&keys);
            prop_assert_eq!(export(&keys, &path, format).is_ok(), fits);
            prop_assert_eq!(fs::read_dir(parent.path()).unwrap().count(), usize::from(fits));
            if fits {
                prop_assert_eq!(keys_at(&path, format), Ok(keys.clone()));
            }
            // Other parsers read the same strings.
            let texts: BTreeMap<String, String> = match format {
                Format::Json => serde_json::from_slice(&fs::read(&path).unwrap()).unwrap(),
                Format::Yaml => yaml_serde::from_slice(&fs::read(&path).unwrap()).unwrap(),
                _ => continue,
            };
            let encoded = keys.iter().map(|(name, value)| (text::escape::encode(name).into(), text::escape::encode(value).into()));
            prop_assert_eq!(texts, encoded.collect::<BTreeMap<String, String>>());
        }
    }
}

#[test]
fn a_file_reads_the_same_however_it_is_saved() {
    let json = "// settings\n{\"on\": \"no\", /* nested */ \"db\": {\"v\": 1.10, \"x\": null,},\n# text\n\"é\": \"a\\nb\\n\", \"e\": \"\"}\n";
    let yaml =
        "# settings\n---\non: no # off\ndb:\n  v: 1.10\n  x: null\né: |\n  a\n  b\ne:\n---\n";
    let expected = [("on", "no"), ("db/v", "1.10"), ("db/x", "null"), ("é", "a\nb\n"), ("e", "")];
    let expected = Keys::from(expected.map(|(name, value)| (name.into(), value.into())));
    for (format, text) in [(Format::Json, json), (Format::Yaml, yaml)] {
        let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        let utf16 =
            |bytes: fn(u16) -> [u8; 2]| windows.encode_utf16().flat_map(bytes).collect::<Vec<_>>();
        for saved in
            [text.into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes), windows.clone().into()]
        {
            assert_eq!(parse(format, &saved).as_ref(), Ok(&expected), "{saved:?}");
        }
    }
}

#[test]
fn a_refusal_names_the_line_and_the_cause() {
    let (deep, long) =
        ("{\"a\":".repeat(100_000), format!("{{\n\"a\": \"{}\"}}", "x".repeat(70_000)));
    let cases: [(Format, &[u8], &str); 22] = [
        (Format::Json, b"", "line 1: expected an object of names and values, but the file ends"),
        (Format::Json, b"{\"a\": 1,\n\"b\": 2", "line 2: expected a comma"),
        (Format::Json, b"{}\n{}", "line 2: expected the end"),
        (Format::Json, b"{\n\"a\": [1}", "line 2: expected a comma"),
        (Format::Json, br#"[{"key": "a", "value": "info"}]"#, "line 1: this looks like a dump"),
        (Format::Env, b"A=1\nB C\n", "line 2: expected NAME=value"),
        (Format::Env, b"A=1\nB='x\nC=2\n", "line 2: this value has no closing quote"),
        (Format::Properties, b"a=1\nb=C:\\users", "line 2: what follows \\u"),
        (Format::Yaml, b"a: 1\nb: {{ .Value }}\n", "line 2: expected a name"),
        (Format::Json, b"{\n\"a\": \"\xe4\"}", "line 2: this is no UTF-8"),
        (Format::Json, b"{\0}\0", "line 1: this is neither UTF-8"),
        (Format::Json, b"{\"a/b\": 1,\n\"a\": {\"b\": 2}}", "line 2: \"a/b\" is also in line 1"),
        (Format::Json, deep.as_bytes(), "line 1: the mappings are nested"),
        (Format::Json, long.as_bytes(), "line 2: the value is too large"),
        (Format::Yaml, b"# nothing\n", "line 1: expected a mapping"),
        (Format::Yaml, b"a=1\nb=2\n", "line 1: expected a mapping"),
        (Format::Yaml, b"a: 1\nb: \xe4\n", "line 2: this is neither UTF-8"),
        (Format::Yaml, b"a: 1\n\0b: 2\n", "line 2: this is neither UTF-8"),
        (Format::Yaml, b"a: &x\n  b: *x\n", "line 2: this alias"),
        (Format::Yaml, b"a:\n{{ end }}\nb: 1\n", "line 3: simple key expect ':'; `{{` looks"),
        (Format::Yaml, b"a: 1\nb: !secret x\n", "line 2: tags"),
        (Format::Yaml, b"a: 1\nb: $base64:?\n", "line 2: what follows $base64:"),
    ];
    for (format, bytes, cause) in cases {
        let error = parse(format, bytes).unwrap_err();
        assert!(error.starts_with(cause), "{cause}: {error}");
    }
}

#[test]
fn links_are_followed_only_within_the_folder() {
    let parent = tempfile::tempdir().unwrap();
    let root = parent.path().join("volume");
    fs::create_dir_all(root.join("..data")).unwrap();
    fs::write(root.join("..data/a"), "1").unwrap();
    std::os::unix::fs::symlink("..data/a", root.join("a")).unwrap();
    assert_eq!(keys_at(&root, Format::Folder), Ok(Keys::from([("a".into(), "1".into())])));
    std::os::unix::fs::symlink("..", root.join("b")).unwrap();
    assert!(keys_at(&root, Format::Folder).unwrap_err().starts_with("\"b\": this link leads out"));
}

#[test]
fn links_and_merges_that_multiply_are_refused() {
    let root = tempfile::tempdir().unwrap();
    fs::create_dir(root.path().join("0")).unwrap();
    for level in 1..30 {
        let folder = root.path().join(level.to_string());
        fs::create_dir(&folder).unwrap();
        for name in ["a", "b"] {
            std::os::unix::fs::symlink(format!("../{}", level - 1), folder.join(name)).unwrap();
        }
    }
    let error = keys_at(root.path(), Format::Folder).unwrap_err();
    assert!(error.contains("links lead to the same folders"), "{error}");

    let names = (0..2000).map(|number| format!("  k{number}: 1\n")).collect::<Vec<_>>().concat();
    let text = format!("a: &a\n{names}b:\n  <<: [{}]\n", "*a,".repeat(1000));
    let error = parse(Format::Yaml, text.as_bytes()).unwrap_err();
    assert!(error.contains("merge each mapping once"), "{error}");
}

#[test]
fn an_export_refuses_a_dangling_link_and_names_a_missing_folder() {
    let root = tempfile::tempdir().unwrap();
    let (link, missing) = (root.path().join("link"), root.path().join("missing"));
    std::os::unix::fs::symlink(&missing, &link).unwrap();
    for format in [Format::Json, Format::Folder] {
        let error = |path: &Path| export(&Keys::new(), path, format).unwrap_err().to_string();
        assert_eq!(error(&link), "it is a link whose target does not exist");
        let expected = format!("create the folder {} first", missing.display());
        assert_eq!(error(&missing.join("new")), expected);
    }
    assert!(link.is_symlink());
}

/// Returns the entries as `name=value|…`, and the notes.
fn summary(options: &Options, text: &[u8]) -> (String, String) {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), text).unwrap();
    let mut entries = read(file.path(), options).unwrap();
    let mut pairs = Vec::new();
    for index in 0..entries.all.len() {
        let value = entries.value(index).unwrap();
        pairs.push([&entries.all[index].name[..], b"=", &value[..]].concat());
    }
    (String::from_utf8(pairs.join(&b'|')).unwrap(), entries.notes.texts().join("\n"))
}

#[test]
fn the_files_of_other_programs_are_read_and_each_loss_is_named() {
    let aliases = "a: &a {x: {p: 1}, y/z: 2}\nb: *a\nc:\n  <<: [*a]\n  x: {q: 3}";
    let env = "# c\nexport A=0\nA = 1#1 # c\nB=\"x\\n\\\"\ny\" # c\nC='\\n$'\nD= # c";
    let properties = "! c\\\na.b : 1\\\n  2 # 3\nc\\ d \\u00e9\\ud83d\\udc69\ne=0\ne";
    let consul = r#"[{"key": "a", "flags": 7, "value": "MQ=="}]"#;
    let etcd = r#"{"count": 2, "header": {"cluster_id": 1, "member_id": 2},
        "kvs": [{"key": "YQ==", "value": "MQ=="}, {"key": "Yg==", "lease": 7}]}"#;
    for (format, text, expected, note) in [
        (Format::Yaml, "a:\n- u: 1\n- [2]\ntls: {}", "a/0/u=1|a/1/0=2|tls=", "tls (line 4)"),
        (Format::Json, r#"{"a": [{"u": 1}, [2,]], "e": []}"#, "a/0/u=1|a/1/0=2|e=", "e (line 1)"),
        (Format::Yaml, aliases, "a/x/p=1|a/y/z=2|b/x/p=1|b/y/z=2|c/x/q=3|c/y/z=2", ""),
        (Format::Yaml, "a: {x: 1}\na: {y: 2}", "a/x=1|a/y=2", "same name: a (line 2)"),
        (Format::Yaml, "a: 1\n---\nb: 2", "a=1|b=2", "b (line 3)"),
        (Format::Env, env, "A=1#1|B=x\n\"\ny|C=\\n$|D=", "later line: A (line 2)"),
        (Format::Properties, properties, "a.b=12 # 3|c d=é👩|e=", "later line: e (line 5)"),
        (Format::Env, "A: x=1\nB\n", "A=x=1", "without a value"),
        (Format::Yaml, "a:\n  b: [\n    1\n  ]\nc: {\n  d: 2\n}", "a/b/0=1|c/d=2", ""),
        (Format::Yaml, "a: | # c\n  [\n  ]\nb: [\n  1\n]", "a=[\n]\n|b/0=1", ""),
        (Format::Json, r#"{"kvs/0/key": "a"}"#, "kvs/0/key=a", ""),
        (Format::Consul, r#"[{"key": "a", "value": "MQ=="}]"#, "a=1", ""),
        (Format::Etcd, r#"[{"key": "YQ==", "value": "MQ=="}]"#, "a=1", ""),
        (Format::Consul, consul, "a=1", "Consul: a"),
        (Format::Etcd, etcd, "a=1", "b (line 2)"),
        (Format::Json, r#"{"header": {"a": 1}, "kvs": [2]}"#, "header/a=1|kvs/0=2", ""),
    ] {
        let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for saved in [text.as_bytes(), windows.as_bytes(), &utf16] {
            let (entries, notes) = summary(&Options::new(format, 1000), saved);
            assert_eq!(entries, expected);
            assert!(notes.contains(note) && notes.is_empty() == note.is_empty(), "{text}: {notes}");
        }
    }
}

#[test]
fn what_would_need_a_guess_is_refused() {
    for (format, text, cause) in [
        (Format::Yaml, "p: 1\n---\nspring: {profiles: [x, y]}\np: 2", "line 3: this document"),
        (Format::Yaml, "p: 1\n---\nspring.config.activate.onProfile: x", "profile of Spring"),
        (Format::Properties, "a=1\n#---\nspring.profiles=x\na=2", "line 3: this document"),
        (Format::Json, r#"{"kvs": [{"key": "YQ==", "value": "MQ=="}]}"#, "--format etcd"),
        (Format::Json, r#"{"header": {"cluster_id": 1, "member_id": 2}}"#, "--format etcd"),
        (Format::Yaml, "kvs:\n- key: YQ==\n  value: MQ==", "--format etcd"),
        (Format::Json, r#"{"action": "get", "node": {"dir": true}}"#, "v2 API"),
        (Format::Etcd, r#"[{"key": "YQ=="}]"#, "--keys-only"),
        (Format::Etcd, r#"{"a": 1}"#, "not the dump"),
    ] {
        let error = parse(format, text.as_bytes()).unwrap_err();
        assert!(error.contains(cause), "{text}: {error}");
    }
}

#[test]
fn a_comment_may_have_another_encoding() {
    for format in [Format::Env, Format::Properties] {
        assert_eq!(summary(&Options::new(format, 100), b"# gr\xf6\xdfe\na=1").0, "a=1");
        assert!(parse(format, b"a=gr\xf6\xdfe").unwrap_err().contains("neither UTF-8"));
    }
}

#[test]
fn yaml_that_would_fill_the_memory_is_streamed_or_refused() {
    let options = Options::new(Format::Yaml, 2 << 20);
    let items = "1, ".repeat(200_000);
    let value = format!("[\n{items}]");
    for text in [yaml::entry("a", &value), serde_json::json!({"a": value}).to_string()] {
        assert_eq!(summary(&options, text.as_bytes()).0, format!("a={value}"));
    }
    let brackets = format!("a:\n- # list\n  [{}]", items.replace(' ', "\n   "));
    assert!(parse(Format::Yaml, brackets.as_bytes()).unwrap_err().contains("pair of brackets"));
    let doubled: Vec<_> = (1..60).map(|it| format!("{it}: &{it} [*{0}, *{0}]", it - 1)).collect();
    let aliases = format!("0: &0 x\n{}", doubled.join("\n"));
    assert!(parse(Format::Yaml, aliases.as_bytes()).unwrap_err().contains("expand to over"));
}

#[test]
fn a_volume_that_changes_is_read_in_one_version() {
    let folder = tempfile::tempdir().unwrap();
    let root = folder.path();
    let link = |to: &str, name: &str| std::os::unix::fs::symlink(to, root.join(name)).unwrap();
    for name in (0..50).map(|number| number.to_string()) {
        for version in ["..a", "..b"] {
            fs::create_dir_all(root.join(version)).unwrap();
            fs::write(root.join(version).join(&name), version).unwrap();
        }
        link(&format!("..data/{name}"), &name);
    }
    link("..a", "..data");
    for (round, version) in (0..).zip(["..b", "..a"].repeat(50)) {
        let keys = std::thread::scope(|scope| {
            let reader = scope.spawn(|| keys_at(root, Format::Folder).unwrap());
            // Moves the switch through the read.
            std::thread::sleep(std::time::Duration::from_micros(20 * round));
            link(version, "..next");
            fs::rename(root.join("..next"), root.join("..data")).unwrap();
            reader.join().unwrap()
        });
        assert!(keys.len() == 50 && keys.values().min() == keys.values().max());
    }
}
