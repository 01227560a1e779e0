//! Replaces `{fromEnv: NAME}` and `{fromFile: PATH}` in a spec with the secrets that they name.
//!
//! Only the command line does this. A node that did would let any client of the admin API read its
//! files and environment. Error messages never contain a secret.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use raftgate_model::Kind;
use raftgate_model::schema::walk;
use raftgate_model::secret_text::HIDDEN;
use raftgate_model::text::decoded;
use serde_json::Value;
use thiserror::Error;
use zeroize::Zeroizing;

const FROM_ENV: &str = "fromEnv";
const FROM_FILE: &str = "fromFile";
/// The only field that can name a file although it is not a secret.
const SCRIPT_SOURCE: &str = "/script/source";

/// The maximum size of a secret's file. It stops the reading of a wrong file or a device; the
/// fields have lower limits.
const FILE_BYTES_MAX: u64 = 64 * 1024;

/// A secret that cannot be read.
#[derive(Debug, Error)]
#[error("/spec{pointer}: {problem}")]
pub(crate) struct SourceError {
    pointer: String,
    problem: Problem,
}

#[derive(Debug, Error)]
enum Problem {
    #[error(
        "write either {{fromEnv: NAME}} or {{fromFile: PATH}}, with one string and no other field"
    )]
    Malformed,
    #[error("`fromEnv` needs the name of a variable, without `$`, such as API_KEY")]
    NotAName,
    #[error("the environment variable {0} is not set; export it before you run this command")]
    Unset(String),
    #[error("cannot read {}: {source}", path.display())]
    Unreadable { path: PathBuf, source: io::Error },
    #[error("{0} is larger than {FILE_BYTES_MAX} bytes; name a file that contains only this value")]
    TooLarge(String),
    #[error("{0} is empty; put the value in it")]
    Empty(String),
    #[error("{0} is not UTF-8 text; save it as UTF-8, or convert a binary key to PEM")]
    NotText(String),
}

/// Resolves the references in all secret fields of `spec`. A relative path starts at `directory`.
pub(crate) fn resolve(kind: Kind, spec: &mut Value, directory: &Path) -> Result<(), SourceError> {
    let secrets = walk::secrets(kind, spec).into_iter().map(|it| it.pointer);
    for pointer in secrets.chain((kind == Kind::Policy).then(|| SCRIPT_SOURCE.to_owned())) {
        let Some(field) = spec.pointer_mut(&pointer) else {
            continue;
        };
        let only_member = field.as_object().filter(|members| members.len() == 1);
        let secret = match (field.get(FROM_ENV), field.get(FROM_FILE), only_member) {
            (None, None, _) => continue,
            (Some(Value::String(name)), None, Some(_)) => from_variable(name),
            (None, Some(Value::String(path)), Some(_)) if is_path(path) => {
                from_file(&directory.join(path))
            }
            _ => Err(Problem::Malformed),
        };
        *field = Value::String(secret.map_err(|problem| SourceError { pointer, problem })?);
    }
    Ok(())
}

/// Returns false for an empty path, and for the text of a key that was pasted in place of its path.
fn is_path(text: &str) -> bool {
    !text.is_empty() && !text.contains('\n')
}

fn from_variable(name: &str) -> Result<String, Problem> {
    let is_name_character = |c: char| c.is_ascii_alphanumeric() || "_-.".contains(c);
    if name.is_empty() || !name.chars().all(is_name_character) {
        return Err(Problem::NotAName);
    }
    let Some(value) = std::env::var_os(name) else {
        // A template may have put the secret itself in place of its name.
        let is_usual = name.len() < 12 || (name.contains('_') && name == name.to_uppercase());
        let is_word = name.bytes().all(|byte| byte.is_ascii_uppercase());
        let shown = if is_usual || is_word { name } else { HIDDEN };
        return Err(Problem::Unset(shown.to_owned()));
    };
    secret_in(
        value.as_encoded_bytes(),
        format!("the environment variable {name}"),
    )
}

fn from_file(path: &Path) -> Result<String, Problem> {
    let mut bytes = Zeroizing::new(Vec::new());
    let length = File::open(path)
        .and_then(|file| {
            decoded(file)
                .take(FILE_BYTES_MAX + 1)
                .read_to_end(&mut bytes)
        })
        .map_err(|source| Problem::Unreadable {
            path: path.to_owned(),
            source,
        })?;
    let origin = format!("the file {}", path.display());
    if length as u64 > FILE_BYTES_MAX {
        return Err(Problem::TooLarge(origin));
    }
    secret_in(&bytes, origin)
}

/// Returns the secret without the line ending that editors and `echo` add.
/// A secret of several lines, such as a PEM key, keeps its line endings.
fn secret_in(bytes: &[u8], origin: String) -> Result<String, Problem> {
    let text = str::from_utf8(bytes).ok();
    let Some(text) = text.filter(|text| !text.contains('\0')) else {
        return Err(Problem::NotText(origin));
    };

    if text.trim().is_empty() {
        return Err(Problem::Empty(origin));
    }
    let line = text.trim_end_matches(['\r', '\n']);
    Ok(if line.contains('\n') { text } else { line }.to_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Resolves `reference` as a consumer's key, next to a file `key` with this content.
    fn resolved(reference: Value, content: &[u8]) -> Result<Value, String> {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("key"), content).unwrap();
        let mut spec = json!({"apiKeys": [{"name": "a", "key": reference}]});
        resolve(Kind::Consumer, &mut spec, directory.path()).map_err(|error| error.to_string())?;
        Ok(spec["apiKeys"][0]["key"].take())
    }

    #[test]
    fn only_what_an_editor_adds_is_removed() {
        for (content, secret) in [
            ("hush", "hush"),
            ("hush\n", "hush"),
            ("\u{feff}hush\r\n\r\n", "hush"),
            (" two words \n", " two words "),
            ("356002209726529540\n", "356002209726529540"),
            ("one\ntwo\n", "one\ntwo\n"),
        ] {
            let found = resolved(json!({"fromFile": "key"}), content.as_bytes());
            assert_eq!(found, Ok(json!(secret)), "{content:?}");
        }
    }

    #[test]
    fn other_forms_and_other_fields_are_unchanged() {
        for form in [json!("plain"), json!({"secretDigest": "d"}), json!(7)] {
            assert_eq!(resolved(form.clone(), b""), Ok(form));
        }
        let original = json!({"apiKeys": [{"name": {"fromEnv": "PATH"}}]});
        let mut spec = original.clone();
        resolve(Kind::Consumer, &mut spec, Path::new("")).unwrap();
        assert_eq!(spec, original);
    }

    #[test]
    fn errors_name_the_field_and_the_source_but_not_the_secret() {
        let file = json!({"fromFile": "key"});
        let large = "hush".repeat(20_000);
        let cases: [(Value, &[u8], &str); _] = [
            (file.clone(), b" \n", "key is empty"),
            (file.clone(), b"hush\xff", "key is not UTF-8 text"),
            (file.clone(), b"h\0u\0s\0h\0", "key is not UTF-8 text"),
            (file, large.as_bytes(), "key is larger than 65536 bytes"),
            (json!({"fromFile": "missing"}), b"", "missing: No such file"),
            (json!({"fromFile": "."}), b"", "Is a directory"),
            (json!({"fromFile": "hush\nhush"}), b"", "write either"),
            (
                json!({"fromFile": "key", "fromEnv": "A"}),
                b"hush",
                "write either",
            ),
            (
                json!({"fromFile": "key", "trim": true}),
                b"hush",
                "write either",
            ),
            (json!({"fromEnv": null}), b"", "write either"),
            (json!({"fromEnv": "$hush"}), b"", "without `$`"),
            (
                json!({"fromEnv": "NO_SUCH_VARIABLE"}),
                b"",
                "NO_SUCH_VARIABLE is not set",
            ),
            (
                json!({"fromEnv": "hush0123456789"}),
                b"",
                "[hidden] is not set",
            ),
        ];
        for (reference, content, expected) in cases {
            let message = resolved(reference, content).unwrap_err();
            assert!(message.starts_with("/spec/apiKeys/0/key: "), "{message}");
            assert!(message.contains(expected), "{message}");
            assert!(!message.contains("hush"), "{message}");
        }
    }
}
