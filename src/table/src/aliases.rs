//! Lists the other paths at which a service offers the content of one file.

use itertools::Itertools as _;
use percent_encoding::percent_decode_str;
use raftgate_model::spec::Files;

/// The content codings of precompressed files, each with its suffix.
pub const CODINGS: [(&str, &str); 3] = [("br", ".br"), ("zstd", ".zst"), ("gzip", ".gz")];

/// Returns the paths, other than spellings of `path`, that can lead to the same content. They are those
/// of a directory and its index, of a name with and without an extension, and of a precompressed
/// copy's original.
pub fn of(path: &str, files: &Files) -> Vec<String> {
    // A lookup skips repeated slashes and decodes escapes, but a rule's path may have those escapes.
    let merged = String::from_iter(path.chars().dedup_by(|a, b| *a == '/' && *b == '/'));
    let decoded = percent_decode_str(&merged).decode_utf8_lossy();
    let mut aliases = Vec::new();
    for spelling in [&*merged, &*decoded].into_iter().dedup() {
        let original = CODINGS
            .iter()
            .find_map(|(_, suffix)| spelling.strip_suffix(suffix));
        let mut names = vec![match spelling.ends_with('/') {
            true => [spelling, &files.index].concat(),
            false => spelling.to_owned(),
        }];
        names.extend(original.map(str::to_owned));
        if !spelling.ends_with('/') {
            names.extend(files.extensions.iter().map(|it| [spelling, it].concat()));
        }
        for name in &names {
            let stems = files
                .extensions
                .iter()
                .filter_map(|it| name.strip_suffix(it));
            let directory = name
                .strip_suffix(&files.index)
                .filter(|it| it.ends_with('/'));
            let paths = stems.chain(directory).chain([&**name]);
            aliases.extend(paths.filter(|it| *it != spelling).map(str::to_owned));
        }
    }
    aliases
}
