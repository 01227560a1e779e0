//! Merges the paths of a host, and finds the matches that behave like nginx's locations.
//!
//! nginx prefers the longest path, but a route prefers any expression to a prefix. If one path of a
//! host needs an expression, all but the exact ones and the root therefore get one.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use itertools::Itertools as _;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use regex_syntax::escape;
use serde_json::{Value, json};

use crate::model::Kind;
use crate::model::acme::CHALLENGE_PATH;
use crate::model::managed::validated;
use crate::model::refusal::{covering_expression, respelled_expression};
use crate::object::{Path, PathType};
use crate::{Finding, Ingress};

/// The characters that nginx decodes before it matches, besides those outside ASCII.
const ENCODED: &AsciiSet = &CONTROLS.add(b' ');

/// A path that is served.
pub(crate) struct Location<'a> {
    pub(crate) ingress: &'a Ingress,
    pub(crate) path: &'a Path,
    pub(crate) canary: Option<(&'a Ingress, &'a Path)>,
    /// The `type` and `value` of the match.
    kind: &'static str,
    value: String,
    /// The length by which nginx orders the location.
    length: usize,
    /// Whether the path is not understood, and the match covers it to keep its guards.
    pub(crate) is_blocked: bool,
}

/// The way in which a host's paths are compared.
#[derive(Clone, Copy, PartialEq)]
enum Mode {
    Elements,
    /// Some prefix can end within an element.
    Text,
    /// All paths are expressions that ignore case.
    Regex,
}

impl Path {
    /// Returns true if the path is that of one HTTP-01 challenge, which the CA requests without a login.
    pub(crate) fn is_challenge(&self) -> bool {
        let is_token = |it: &str| {
            !it.is_empty()
                && it
                    .bytes()
                    .all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it))
        };
        self.path.strip_prefix(CHALLENGE_PATH).is_some_and(is_token)
    }

    /// Returns the target of the rewrite, unless it changes nothing.
    pub(crate) fn rewrite<'a>(&self, ingress: &'a Ingress) -> Option<&'a str> {
        let target = ingress.options.rewrite_target.as_deref();
        target.filter(|it| *it != self.path && !self.is_default && !self.is_challenge())
    }

    /// Returns the type and value of the match.
    fn condition(&self, mode: Mode) -> (&'static str, String) {
        let text = utf8_percent_encode(&self.path, ENCODED).to_string();
        let elements = text.trim_end_matches('/');
        let expression = |text: String| ("RegularExpression", text);
        match (self.path_type, mode) {
            _ if self.is_challenge() => ("Exact", text),
            (PathType::Exact, Mode::Elements | Mode::Text) => ("Exact", text),
            _ if text == "/" => ("PathPrefix", text),
            (_, Mode::Regex) if text.contains('|') => {
                expression(respelled_expression(&format!("(?i)(?:{text}).*")))
            }
            (_, Mode::Regex) => expression(respelled_expression(&format!("(?i){text}.*"))),
            (PathType::Prefix, Mode::Text) => expression(format!("{}(?:/.*)?", escape(elements))),
            (_, Mode::Text) => expression(format!("{}.*", escape(&text))),
            (_, Mode::Elements) => ("PathPrefix", elements.to_owned()),
        }
    }
}

impl<'a> Location<'a> {
    fn new(ingress: &'a Ingress, path: &'a Path, mode: Mode) -> Location<'a> {
        let (kind, value) = path.condition(mode);
        let has_implied_slash =
            path.path_type == PathType::Prefix && mode == Mode::Text && !path.path.ends_with('/');
        Location {
            ingress,
            path,
            canary: None,
            kind,
            value,
            length: path.path.len() + usize::from(has_implied_slash),
            is_blocked: false,
        }
    }

    pub(crate) fn condition(&self) -> Value {
        json!({"type": self.kind, "value": self.value})
    }

    /// Returns the number of groups that a rewrite can refer to.
    pub(crate) fn groups(&self) -> usize {
        let mut parser = regex_syntax::ParserBuilder::new()
            .utf8(false)
            .unicode(false)
            .build();
        let tree = parser
            .parse(&self.value)
            .ok()
            .filter(|_| self.kind == "RegularExpression");
        tree.map_or(0, |it| it.properties().explicit_captures_len())
    }

    pub(crate) fn matches(&self, path: &str) -> bool {
        match self.kind {
            "Exact" => self.value == path,
            "PathPrefix" => path
                .strip_prefix(self.value.trim_end_matches('/'))
                .is_some_and(|it| it.is_empty() || it.starts_with('/')),
            _ => crate::model::spec::Pattern::new(&self.value)
                .is_ok_and(|it| it.matches(path.as_bytes())),
        }
    }

    /// Returns a value that is greater for the location that wins.
    pub(crate) fn rank(&self) -> (bool, usize) {
        (self.kind == "Exact", self.length)
    }

    /// Checks the match. If a guard depends on an invalid one, its literal start is blocked.
    fn checked(mut self, findings: &mut Vec<(&'a Ingress, Finding)>) -> Option<Location<'a>> {
        let Err(problem) = validated(
            Kind::Route,
            json!({"rules": [{"matches": [{"path": self.condition()}]}]}),
        ) else {
            return Some(self);
        };
        let path = &self.path.path;
        let problem = problem
            .split_once(": ")
            .map_or(problem.as_str(), |(_, it)| it);
        findings.push((
            self.ingress,
            Finding::refused(format!("the path {path} is not served: {problem}")),
        ));
        self.kind = "RegularExpression";
        self.value = covering_expression(&format!("(?i){path}"));
        self.is_blocked = true;
        self.ingress.options.may_guard().then_some(self)
    }
}

/// Returns the locations of `host`. The Ingresses must be sorted by age.
pub(crate) fn merge<'a>(
    host: &str,
    ingresses: &[&'a Ingress],
    findings: &mut Vec<(&'a Ingress, Finding)>,
) -> Vec<Location<'a>> {
    let all = ingresses.iter().flat_map(|ingress| {
        ingress
            .paths
            .get(host)
            .into_iter()
            .flatten()
            .map(|path| (*ingress, path))
    });
    let (canaries, mut mains): (Vec<_>, Vec<_>) =
        all.partition(|(it, _)| it.options.canary.is_some());
    mains.sort_by_key(|(_, it)| it.is_default);
    let is_text = |it: &Path| {
        it.path_type == PathType::ImplementationSpecific && it.path != "/" && !it.is_challenge()
    };
    let mode = if mains
        .iter()
        .any(|(ingress, path)| ingress.options.uses_regex || path.rewrite(ingress).is_some())
    {
        Mode::Regex
    } else if mains.iter().any(|(_, it)| is_text(it)) {
        Mode::Text
    } else {
        Mode::Elements
    };
    let mut locations: BTreeMap<_, Location<'a>> = BTreeMap::new();
    for (ingress, path) in mains {
        match locations.entry(path.condition(mode)) {
            Entry::Vacant(entry) => drop(entry.insert(Location::new(ingress, path, mode))),
            Entry::Occupied(older)
                if path.is_default || std::ptr::eq(older.get().ingress, ingress) => {}
            Entry::Occupied(older) => {
                let text = format!(
                    "{host}{} is not served, and its annotations do not apply, because the older Ingress {} has it; remove the path from one of them",
                    path.path,
                    older.get().ingress.label()
                );
                findings.push((ingress, Finding::refused(text)));
                // nginx has a location of its own for another spelling, such as `/admin` next to `/admin/`.
                let older = older.get().path;
                if (&older.path, older.path_type) != (&path.path, path.path_type)
                    && !ingress.options.is_plain()
                {
                    let mut blocked = Location::new(ingress, path, mode);
                    (blocked.kind, blocked.value) = (
                        "Exact",
                        utf8_percent_encode(&path.path, ENCODED).to_string(),
                    );
                    blocked.is_blocked = true;
                    locations
                        .entry((blocked.kind, blocked.value.clone()))
                        .or_insert(blocked);
                }
            }
        }
    }
    for (ingress, path) in canaries {
        let is_free = |it: &&mut Location<'a>| {
            it.canary.is_none() && it.ingress.owner.namespace == ingress.owner.namespace
        };
        match locations.get_mut(&path.condition(mode)).filter(is_free) {
            Some(main) => main.canary = Some((ingress, path)),
            None => {
                let text = format!(
                    "the canary for {host}{} is not served, because no Ingress in its namespace has that path without a canary",
                    path.path
                );
                findings.push((ingress, Finding::refused(text)));
            }
        }
    }
    let mut locations: Vec<_> = locations
        .into_values()
        .filter_map(|it| it.checked(findings))
        .sorted_by_key(Location::rank)
        .collect();
    keep_order(&mut locations);
    locations
}

/// Pads expressions, so that the longer path has the longer expression, which wins.
fn keep_order(locations: &mut [Location<'_>]) {
    let mut longest = 0_usize;
    for equal in locations.chunk_by_mut(|one, other| one.rank() == other.rank()) {
        let minimum = longest + 1;
        for location in equal.iter_mut().filter(|it| it.kind == "RegularExpression") {
            location
                .value
                .insert_str(0, &"^".repeat(minimum.saturating_sub(location.value.len())));
            longest = longest.max(location.value.len());
        }
    }
}
