//! Files as a release wrote them, and files that are not what a member wrote.

use std::fs;
use std::path::Path;

use machine::mvcc::record::KeyValue;

use super::lab::{KEY, Lab, OTHER_KEY, held, keys, open, paused, restore};
use crate::Target;
use crate::format::{self, FILE_BYTES_MAX, compress, seal};

/// A chain with the revisions 2 to 5, one per file.
async fn four_files(key: &str, snapshot_seconds: u64) -> Lab {
    let mut lab = Lab::new(key, snapshot_seconds).await;
    for key in ["a", "b", "c", "d"] {
        lab.put(key, 50);
        lab.intervals(1).await;
    }
    lab
}

fn with_checksum(mut file: Vec<u8>) -> Vec<u8> {
    let (checked, sum) = file.split_last_chunk_mut().unwrap();
    *sum = crc32c::crc32c(checked).to_be_bytes();
    file
}

#[test]
fn backups_of_each_format_are_restored() {
    for (name, key) in
        [("1/plain", ""), ("1/encrypted", KEY), ("2/plain", ""), ("2/encrypted", KEY)]
    {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("testdata/format-{name}"));
        for (revision, expected) in [(4, "a=2 b=leased"), (5, "b=leased"), (6, "")] {
            let machine = paused(async {
                restore(open(&root, keys(key)).await, Target::Revision(revision)).await
            });
            let (_, records, leases, auth_revision) = held(&machine.unwrap());
            let pairs = records.iter().map(|record| KeyValue::decode(record).unwrap());
            let pairs: Vec<_> = pairs
                .map(|it| format!("{}={}", it.key.escape_ascii(), it.value.escape_ascii()))
                .collect();
            assert_eq!(
                (pairs.join(" ").as_str(), leases[0], auth_revision),
                (expected, (revision < 6).then_some(900), 2)
            );
        }
    }
}

#[test]
fn no_flipped_bit_and_no_cut_goes_unnoticed() {
    for key in ["", KEY] {
        let file = seal("name", &keys(key), compress(b"some content")).to_vec();
        let open = |file| format::open("name", &keys(key), file);
        assert_eq!(open(file.clone()).unwrap(), "some content");
        for bit in 0..8 * file.len() {
            let mut changed = file.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert!(open(changed.clone()).is_err() && open(file[..bit / 8].to_vec()).is_err());
            let forged = with_checksum(changed);
            assert!(key.is_empty() || forged == file || open(forged).is_err(), "bit {bit}");
        }
    }
}

#[test]
fn a_newer_format_and_too_much_content_are_refused() {
    let open = |file| format::open("name", &keys(""), file).unwrap_err();
    let mut file = seal("name", &keys(""), compress(&vec![0; FILE_BYTES_MAX + 1])).to_vec();
    assert!(open(file.clone()).contains("claims more content"));
    file[8] = 3;
    assert!(open(with_checksum(file)).contains("needs a newer release"));
}

#[test]
fn damage_names_the_file_and_the_last_good_revision() {
    type Damage = fn(&Path, &Path) -> std::io::Result<()>;
    let cases: [(&str, Damage); 6] = [
        ("cut short", |file, _| fs::File::options().write(true).open(file)?.set_len(200)),
        ("too large", |file, _| fs::File::options().write(true).open(file)?.set_len(1 << 36)),
        ("not a file of a backup", |file, _| fs::write(file, "<html>")),
        ("was written as", |file, other| fs::copy(other, file).map(drop)),
        ("was renamed", |file, _| fs::rename(file, file.with_extension("old"))),
        ("is missing", |file, _| fs::remove_file(file)),
    ];
    for (text, damage) in cases {
        paused(async {
            let lab = four_files(KEY, 9999).await;
            let files = lab.files("changes").await;
            damage(&lab.root.join(&files[4]), &lab.root.join(&files[1])).unwrap();
            for target in [Target::Latest, Target::Revision(4), Target::Revision(5)] {
                let refusal = lab.refusal(target).await;
                let parts = [text, "changes/000000000004-", "before it is revision 3 "];
                assert!(parts.iter().all(|part| refusal.contains(part)), "{refusal}");
            }
            lab.check(Target::Revision(3), 3).await;
            assert!(lab.problems().await.contains(text));
        });
    }
}

#[test]
fn an_older_snapshot_replaces_a_damaged_one() {
    paused(async {
        let lab = four_files("", 30).await;
        let newest = lab.files("snapshots").await.remove(1);
        fs::write(lab.root.join(&newest), "").unwrap();
        lab.check(Target::Latest, 5).await;
        assert!(lab.problems().await.starts_with(&newest));
    });
}

#[test]
fn verify_finds_a_snapshot_that_its_changes_do_not_explain() {
    paused(async {
        let lab = four_files("", 30).await;
        let newest = lab.files("snapshots").await.remove(1);
        fs::write(lab.root.join(&newest), seal(&newest, &lab.keys, compress(b""))).unwrap();
        assert!(lab.problems().await.contains("differs from the snapshot before it"));
    });
}

#[test]
fn each_mistake_with_keys_has_its_text() {
    paused(async {
        for (written, read, text) in [
            (KEY, "", "is encrypted: name its key"),
            (KEY, OTHER_KEY, "not in the key file"),
            ("", KEY, "is not encrypted"),
        ] {
            let mut lab = four_files(written, 9999).await;
            lab.keys = keys(read);
            let refusal = lab.refusal(Target::Latest).await;
            assert!(refusal.contains(text) && refusal.contains("/snapshots/0"), "{refusal}");
        }
        let mut lab = four_files(KEY, 9999).await;
        lab.keys = keys(&format!("{OTHER_KEY}\n{KEY}"));
        lab.check(Target::Latest, 5).await;
    });
}

#[test]
fn a_renamed_chain_is_not_passed_over_and_litter_is() {
    paused(async {
        let lab = four_files("", 9999).await;
        let chain = lab.root.join(lab.open().await.catalog().chains[0].name.to_string());
        fs::write(chain.join("changes/Thumbs.db"), "").unwrap();
        lab.check(Target::Latest, 5).await;
        assert!(
            open(&chain, keys(""))
                .await
                .check_exists()
                .unwrap_err()
                .to_string()
                .contains("is in no chain")
        );
        std::os::unix::fs::symlink(&chain, lab.root.join("newer.bak")).unwrap();
        let refusal = lab.refusal(Target::Latest).await;
        assert!(refusal.contains("newer.bak/") && refusal.contains("revision 5 "), "{refusal}");
        assert!(lab.problems().await.contains("is in no chain"));
    });
}

#[test]
fn deleting_a_chain_removes_its_unfinished_uploads() {
    paused(async {
        let lab = four_files("", 9999).await;
        fs::write(lab.root.join(lab.files("snapshots").await.remove(0) + "#1"), "values").unwrap();
        lab.open().await.delete(crate::Scope::All, &mut |_, _, _| ()).await.unwrap();
        let left = fs::read_dir(&lab.root).unwrap().map(|entry| entry.unwrap().file_name());
        assert_eq!(left.collect::<Vec<_>>(), [".quorate-backup"]);
    });
}
