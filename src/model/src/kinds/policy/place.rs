//! The field `appliesTo`, which limits a policy to some hosts and paths, whichever rule serves them.

use crate::folding::{Folding, Reading, lower_case, readings};
use crate::hostname::specificity;
use crate::kinds::route::parse::matches::path_value;
use crate::path::escaped_for_clients;
use crate::schema::cursor::Cursor;
use crate::schema::host::hostname_or_wildcard;
use crate::schema::report::Report;
use crate::schema::{Field, Type};
use crate::spec::PathMatchType;

const ENTRIES_MAX: usize = 64;

/// The requests to which a policy applies. Paths are normalised, and have no trailing slash.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Place {
    /// The hosts and wildcards. If empty, all hosts are covered.
    pub hostnames: Vec<String>,
    /// The covered prefixes. If empty, all paths are covered.
    pub paths: Vec<String>,
    /// The prefixes that are not covered.
    pub except_paths: Vec<String>,
    /// The entries of `paths` in lower case, as written and as a backend may read them.
    folded_paths: Vec<String>,
}

/// Returns true if `path` starts with the whole segments of `prefix`, which has no trailing slash.
pub fn is_below(path: &str, prefix: &str) -> bool {
    path.strip_prefix(prefix)
        .is_some_and(|rest| prefix.is_empty() || rest.is_empty() || rest.starts_with('/'))
}

impl Place {
    /// Returns true if the place includes a request's host.
    pub fn has_host(&self, host: &str) -> bool {
        let matches = |pattern: &String| specificity(Some(pattern), host).is_some();
        self.hostnames.is_empty() || self.hostnames.iter().any(matches)
    }

    /// Returns true if the place includes any reading of a normalised path.
    pub fn has_path(&self, path: &str) -> bool {
        let is_covered = |reading: &Reading<'_>| {
            let lower = lower_case(&reading.path);
            let is_listed = self.paths.is_empty()
                || self
                    .folded_paths
                    .iter()
                    .any(|prefix| is_below(&lower, prefix));
            // Only the exact letter case is excepted, because a backend may tell cases apart.
            let excepts = |prefix: &String| is_below(&reading.path, &reading.folding.apply(prefix));
            is_listed && !self.except_paths.iter().any(excepts)
        };
        readings(path).is_none_or(|all| all.iter().any(is_covered))
    }

    /// Returns true if `exceptPaths` includes this spelling of a path.
    pub fn excepts(&self, path: &str) -> bool {
        self.except_paths
            .iter()
            .any(|prefix| is_below(path, prefix))
    }
}

pub(super) fn field() -> Field {
    let paths = Type::text(1024).list(ENTRIES_MAX);
    let fields = [
        Field::new(
            "hostnames",
            Type::Host.list(ENTRIES_MAX),
            "The hosts, such as `shop.example.com` or `*.example.com`. Defaults to all.",
        ),
        Field::new(
            "paths",
            paths.clone(),
            "The paths, each with all paths below it. Defaults to all.",
        ),
        Field::new(
            "exceptPaths",
            paths,
            "The paths to which the policy does not apply, each with all paths below it.",
        ),
    ];
    let doc = "Limits all sections to these requests, wherever the policy is attached.";
    Field::new("appliesTo", Type::object(fields.map(Field::harmless)), doc).harmless()
}

pub(crate) fn prefix(text: &str) -> Result<String, String> {
    if text.contains(['*', '{', '^', '|', '[', '\\']) || text.contains("/:") || text.ends_with('$')
    {
        return Err(
            "must be a plain path such as /admin, which includes all paths below it; `*` and \
             other patterns are not supported"
                .to_owned(),
        );
    }
    if text.trim() != text || text.contains(",/") || text.contains(" /") {
        return Err(
            "must be one path without spaces around it; write a list such as [/admin, /internal]"
                .to_owned(),
        );
    }
    let path = path_value(PathMatchType::PathPrefix, &escaped_for_clients(text))?;
    Ok(path.trim_end_matches('/').to_owned())
}

pub(super) fn parse(cursor: &Cursor<'_>, report: &mut Report) -> Option<Place> {
    let object = cursor.object(report)?;
    let lists = ["hostnames", "paths", "exceptPaths"].map(|name| object.get(name));
    if lists.iter().all(Option::is_none) {
        cursor.fail(
            report,
            "must have `hostnames`, `paths` or `exceptPaths`; omit it to cover all requests",
        );
    }
    for list in lists.iter().flatten().filter(|list| list.is_empty_list()) {
        list.fail(report, "must not be empty; add an entry, or omit it");
    }
    let hostnames = object.each(
        "hostnames",
        |field, report| field.read(hostname_or_wildcard, report),
        report,
    );
    let paths: Vec<String> =
        object.each("paths", |field, report| field.read(prefix, report), report);
    let folded = paths.iter().flat_map(|path| {
        [Folding::NONE, Folding::ALL].map(|folding| lower_case(&folding.apply(path)).into_owned())
    });
    let mut place = Place {
        hostnames,
        folded_paths: folded.collect(),
        paths,
        except_paths: Vec::new(),
    };
    place.folded_paths.dedup();
    let exception = |field: &Cursor<'_>, report: &mut Report| {
        let path = field.read(prefix, report)?;
        if path.is_empty() || place.paths.iter().any(|covered| is_below(covered, &path)) {
            field.fail(
                report,
                "would leave nothing of a covered path; name a path below that one",
            );
        } else if !place.has_path(&path) {
            report.warn(
                field.path(),
                "has no effect, because it is not below any of `paths`; write the whole path",
            );
        }
        Some(path)
    };
    place.except_paths = object.each("exceptPaths", exception, report);
    Some(place)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::spec::parse_policy;

    #[test]
    fn a_place_that_cannot_be_meant_is_refused() {
        for (place, expected) in [
            (json!({}), "must have `hostnames`"),
            (json!(null), ""),
            (json!({"paths": []}), "must not be empty"),
            (json!({"hostnames": []}), "must not be empty"),
            (json!({"paths": ["/admin/*"]}), "plain path"),
            (json!({"paths": ["/users/{id}"]}), "plain path"),
            (json!({"paths": ["admin"]}), "must start with"),
            (json!({"paths": ["/a, /b"]}), "one path"),
            (json!({"paths": ["/a?b"]}), "must not contain"),
            (json!({"exceptPaths": ["/"]}), "name a path below"),
            (
                json!({"paths": ["/a/b"], "exceptPaths": ["/a"]}),
                "name a path below",
            ),
            (json!({"hostnames": ["https://a.test"]}), ""),
        ] {
            let errors = parse_policy(&json!({"appliesTo": place, "respond": {}})).unwrap_err();
            assert!(
                errors[0].path.starts_with("/appliesTo") && errors[0].message.contains(expected),
                "{errors:?}"
            );
        }
        let relative =
            json!({"appliesTo": {"paths": ["/admin"], "exceptPaths": ["/health"]}, "respond": {}});
        assert!(parse_policy(&relative).unwrap().warnings[0].contains("has no effect"));
    }
}
