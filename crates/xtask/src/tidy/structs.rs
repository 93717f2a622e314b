//! Rules about data: how many fields a struct has, and that the release of etcd is named once.

use super::{Text, lexer, sources};

/// Fields of a struct, unless all are `pub`: options and statistics are lists.
const FIELDS_MAX: usize = 16;
/// The release of etcd that the server reports, as a text and as numbers.
const RELEASE: [&str; 2] = ["3.7.5", "new(3, 7, 5)"];

/// A struct with named fields.
struct Struct {
    /// File and line.
    place: String,
    name: String,
    fields: Vec<Field>,
}

struct Field {
    is_public: bool,
}

/// Returns structs that are too large, and places that name the release again.
pub(super) fn check(files: &[Text]) -> Vec<String> {
    let sources: Vec<&Text> = files.iter().filter(|file| file.has_extension("rs")).collect();
    let structs: Vec<Struct> = sources.iter().flat_map(|file| structs(file)).collect();
    let mut findings: Vec<String> = structs.iter().filter_map(check_size).collect();
    findings.extend(releases(&sources));
    findings
}

fn check_size(found: &Struct) -> Option<String> {
    let count = found.fields.len();
    let is_list = found.fields.iter().all(|field| field.is_public);
    let Struct { place, name, .. } = found;
    (count > FIELDS_MAX && !is_list)
        .then(|| format!("{place}: `{name}` has {count} fields, at most {FIELDS_MAX}"))
}

/// Returns the places that name the release, but for the first.
fn releases(sources: &[&Text]) -> Vec<String> {
    let mut places = Vec::new();
    for file in sources {
        let lines = lexer::lines(&file.content).into_iter().take(sources::production_lines(file));
        for (index, line) in lines.enumerate() {
            if line.strings == RELEASE[0] || line.code.contains(RELEASE[1]) {
                places.push(format!(
                    "{}:{}: names the release of etcd again",
                    file.path,
                    index + 1
                ));
            }
        }
    }
    places.into_iter().skip(1).collect()
}

/// Returns the structs of a file's production code. Relies on rustfmt: one field per line.
fn structs(file: &Text) -> Vec<Struct> {
    let mut structs: Vec<Struct> = Vec::new();
    // The brackets that are open within a struct.
    let mut depth = 0;
    let lines = lexer::lines(&file.content).into_iter().take(sources::production_lines(file));
    for (index, line) in lines.enumerate() {
        let code = line.code.trim();
        let opened = code.matches(['{', '(', '[']).count();
        let closed = code.matches(['}', ')', ']']).count();
        if depth == 0 {
            if let Some(name) = name(code).filter(|_| opened > closed) {
                let place = format!("{}:{}", file.path, index + 1);
                structs.push(Struct { place, name: name.to_owned(), fields: Vec::new() });
                depth = opened - closed;
            }
            continue;
        }
        if depth == 1
            && let (Some(field), Some(found)) = (field(code), structs.last_mut())
        {
            found.fields.push(field);
        }
        depth = (depth + opened).saturating_sub(closed);
    }
    structs
}

/// Returns the name of the struct that begins on a line.
fn name(code: &str) -> Option<&str> {
    let (before, after) = code.split_once("struct ")?;
    let is_start = before.is_empty() || before.starts_with("pub");
    is_start.then(|| after.split(|character| !lexer::is_word(character)).next())?
}

fn field(code: &str) -> Option<Field> {
    let (name, _) = code.split_once(": ")?;
    let (visibility, name) = name.rsplit_once(' ').unwrap_or(("", name));
    name.chars().all(lexer::is_word).then_some(Field { is_public: visibility == "pub" })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_one(content: &str) -> Vec<String> {
        check(&[Text { path: "lib.rs".to_owned(), content: content.to_owned() }])
    }

    #[test]
    fn large_structs_are_found_unless_they_are_lists() {
        let of = |field: &str, count| format!("pub struct A<T> {{\n{}}}\n", field.repeat(count));
        let field = "    /// Docs: text.\n    #[serde(default)]\n    a: Box<dyn Fn(u8) -> T>,\n";
        assert_eq!(check_one(&of(field, FIELDS_MAX)), [""; 0]);
        assert_eq!(check_one(&of(field, FIELDS_MAX + 1)).len(), 1);
        assert_eq!(check_one(&of("    pub(crate) a: u8,\n", FIELDS_MAX + 1)).len(), 1);
        assert_eq!(check_one(&of("    pub a: u8,\n", FIELDS_MAX + 1)), [""; 0]);
    }

    #[test]
    fn the_release_is_named_once() {
        let text = "const A: &str = \"3.7.5\";\n";
        let numbers = "const B: Version = Version::new(3, 7, 5);\n";
        assert_eq!(check_one(text), [""; 0]);
        assert_eq!(check_one(&format!("{text}{numbers}")).len(), 1);
        let tests = "#[cfg(test)]\nmod tests {\n";
        assert_eq!(check_one(&format!("{text}{tests}{numbers}}}\n")), [""; 0]);
    }
}
