//! Query parameters. Unknown and duplicate parameters are errors, because ignoring a misspelled
//! `?dryrun=true` would perform a real write.

use axum::extract::Query;
use http::Uri;
use raftgate_model::{Kind, Selection, check_prefix};

use super::problem::Problem;

/// The size threshold for a page, in bytes. No more items are added once it is reached.
pub(crate) const PAGE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The maximum number of items per page.
pub(crate) const PAGE_ITEMS_MAX: usize = 1000;

/// The default number of items per page.
pub(crate) const PAGE_ITEMS_DEFAULT: usize = 100;

/// The parameters of one request.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Parameters(Vec<(String, String)>);

impl Parameters {
    /// Parses the query of `uri`, which may only contain the parameters in `known`.
    pub(crate) fn read(uri: &Uri, known: &[&str]) -> Result<Parameters, Problem> {
        let Query(pairs) = Query::<Vec<(String, String)>>::try_from_uri(uri)
            .map_err(|rejection| Problem::malformed(format!("query: {}", rejection.body_text())))?;
        for (index, (name, _)) in pairs.iter().enumerate() {
            if !known.contains(&name.as_str()) {
                let known = if known.is_empty() {
                    "none".to_owned()
                } else {
                    known.join(", ")
                };
                return Err(Problem::malformed(format!(
                    "unknown query parameter {name:?} (valid parameters: {known})"
                )));
            }
            if pairs.iter().take(index).any(|(earlier, _)| earlier == name) {
                return Err(Problem::malformed(format!(
                    "duplicate query parameter {name:?}"
                )));
            }
        }
        Ok(Parameters(pairs))
    }

    /// Returns the value of `name`, if present.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.0
            .iter()
            .find(|(known, _)| known == name)
            .map(|(_, value)| value.as_str())
    }

    /// Parses a boolean parameter. A name without a value means `true`.
    pub(crate) fn flag(&self, name: &str) -> Result<bool, Problem> {
        match self.get(name) {
            None | Some("false") => Ok(false),
            Some("" | "true") => Ok(true),
            Some(other) => Err(Problem::malformed(format!(
                "query parameter {name:?} must be true or false, not {other:?}"
            ))),
        }
    }

    /// Returns true if the parameter is `value`, and false if it is `otherwise` or absent.
    pub(crate) fn choice(&self, name: &str, value: &str, otherwise: &str) -> Result<bool, Problem> {
        match self.get(name) {
            None => Ok(false),
            Some(given) if given == otherwise => Ok(false),
            Some(given) if given == value => Ok(true),
            Some(given) => Err(Problem::malformed(format!(
                "query parameter {name:?} must be {value} or {otherwise}, not {given:?}"
            ))),
        }
    }

    /// Parses `kind`, in singular or plural form.
    pub(crate) fn kind(&self) -> Result<Option<Kind>, Problem> {
        self.get("kind").map(kind).transpose()
    }

    /// Parses the comma-separated lists in `prefix` and `kind`.
    pub(crate) fn selection(&self) -> Result<Selection, Problem> {
        let mut selection = Selection::default();
        if let Some(list) = self.get("prefix") {
            let prefixes: Vec<&str> = list.split(',').collect();
            let checked = prefixes.iter().try_for_each(|prefix| check_prefix(prefix));
            checked
                .map_err(|why| Problem::malformed(format!("query parameter \"prefix\": {why}")))?;
            selection = selection.with_prefixes(&prefixes);
        }
        if let Some(list) = self.get("kind") {
            let kinds = list.split(',').map(kind).collect::<Result<Vec<_>, _>>()?;
            selection = selection.with_kinds(|kind| kinds.contains(&kind));
        }
        Ok(selection)
    }

    /// Parses a number from 1 to `max`, or returns `default` if the parameter is absent.
    pub(crate) fn number(&self, name: &str, default: usize, max: usize) -> Result<usize, Problem> {
        let Some(text) = self.get(name) else {
            return Ok(default);
        };
        let number = text
            .parse::<usize>()
            .ok()
            .filter(|number| (1..=max).contains(number));
        number.ok_or_else(|| {
            Problem::malformed(format!(
                "query parameter {name:?} must be a number from 1 to {max}, not {text:?}"
            ))
        })
    }
}

fn kind(text: &str) -> Result<Kind, Problem> {
    Kind::from_typed(text).ok_or_else(|| {
        let names = Kind::ALL.map(Kind::as_str).join(", ");
        Problem::malformed(format!(
            "query parameter \"kind\" must be one of {names}, not {text:?}"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(query: &str) -> Result<Parameters, Problem> {
        let uri = format!("/v1/routes?{query}").parse().expect("a URI");
        Parameters::read(&uri, &["limit", "dryRun", "consistency"])
    }

    #[test]
    fn unknown_and_duplicate_parameters_are_rejected() {
        for (query, part) in [
            ("dryrun=true", "dryrun"),
            ("limit=1&limit=2", "duplicate"),
            ("%ff=1", "\u{fffd}"),
        ] {
            let problem = format!("{:?}", read(query).expect_err(query));
            assert!(problem.contains(part), "{problem}");
        }
    }

    #[test]
    fn values_are_checked() {
        let read = |query| read(query).expect(query);
        assert_eq!(read("dryRun").flag("dryRun"), Ok(true));
        assert_eq!(read("dryRun=false").flag("dryRun"), Ok(false));
        assert!(read("dryRun=yes").flag("dryRun").is_err());
        assert_eq!(read("limit=7").number("limit", 100, 1000), Ok(7));
        assert_eq!(read("").number("limit", 100, 1000), Ok(100));
        for bad in ["limit=0", "limit=1001", "limit=x", "limit=-1", "limit="] {
            assert!(read(bad).number("limit", 100, 1000).is_err(), "{bad}");
        }
        assert_eq!(
            read("consistency=local").choice("consistency", "local", "linearizable"),
            Ok(true)
        );
        assert!(
            read("consistency=stale")
                .choice("consistency", "local", "linearizable")
                .is_err()
        );
    }
}
