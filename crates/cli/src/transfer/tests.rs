//! Arbitrary keys through each format, and files as people save them.

use std::collections::BTreeMap;
use std::fs;

use proptest::prelude::*;

use super::output::Output;
use super::*;

type Keys = BTreeMap<Vec<u8>, Vec<u8>>;

fn keys_at(path: &Path, format: Format) -> Result<Keys, String> {
    let mut entries = read(path, format, 10_000).map_err(|error| error.to_string())?;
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
                Format::Folder => continue,
            };
            let encoded = keys.iter().map(|(name, value)| (service::text::encode(name).into(), service::text::encode(value).into()));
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
    let cases: [(Format, &[u8], &str); 16] = [
        (Format::Json, b"", "line 1: expected an object of names and values, but the file ends"),
        (Format::Json, b"{\"a\": 1,\n\"b\": 2", "line 2: expected a comma"),
        (Format::Json, b"{}\n{}", "line 2: expected the end"),
        (Format::Json, b"{\n\"a\": [1]}", "line 2: a list"),
        (Format::Json, b"{\n\"a\": \"\xe4\"}", "line 2: this is no UTF-8"),
        (Format::Json, b"{\0}\0", "line 1: this is neither UTF-8"),
        (Format::Json, b"{\"a/b\": 1,\n\"a\": {\"b\": 2}}", "line 2: \"a/b\" is also in line 1"),
        (Format::Json, deep.as_bytes(), "line 1: the mappings are nested"),
        (Format::Json, long.as_bytes(), "line 2: the value is too large"),
        (Format::Yaml, b"# nothing\n", "line 1: expected a mapping"),
        (Format::Yaml, b"a=1\nb=2\n", "line 1: expected a mapping"),
        (Format::Yaml, b"a: 1\nb: \xe4\n", "line 2: this is neither UTF-8"),
        (Format::Yaml, b"a: 1\n\0b: 2\n", "line 2: this is neither UTF-8"),
        (Format::Yaml, b"a: &x 1\nb: *x\n", "line 2: aliases"),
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
