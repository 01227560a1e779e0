//! Warnings about a change of an account. An overlap is reported only by the change that adds it.

use itertools::Itertools as _;

use super::Warnings;
use crate::Callers;
use crate::model::access::{Account, AccountDocument, Role, Scope, matches_pattern};
use crate::model::{Kind, Name, Selection, State};

/// The maximum number of accounts or resources that one warning names.
const NAMES_MAX: usize = 5;

/// Returns the warnings for giving the account `name` the document `new`.
pub(crate) fn of(name: &Name, new: &AccountDocument, state: &State, callers: &Callers) -> Warnings {
    let old = state.access().get(name).and_then(Account::whole);
    let others = state
        .access()
        .accounts_after(None)
        .filter(|it| it.name != *name);
    let others: Vec<_> = others
        .filter_map(|it| Some((&it.name, it.whole()?)))
        .collect();
    let mut warnings = Warnings::default();
    warnings.add(of_entries(new, callers));
    for list in &LISTS {
        let known = old.map(list.entries).unwrap_or_default();
        for entry in (list.entries)(new).iter().filter(|it| !known.contains(it)) {
            let overlapping = others
                .iter()
                .filter(|(_, other)| (list.overlaps)(entry, other));
            let names = listed(overlapping.map(|(name, _)| format!("account {:?}", name.as_str())));
            let List { noun, effect, .. } = list;
            warnings.add(
                names.map(|names| format!("the {noun} {entry:?} overlaps with {names}, {effect}")),
            );
        }
    }
    if let Some((old, new)) = old.and_then(writing_scope).zip(writing_scope(new)) {
        warnings.add(lost_resources(old, new, state));
    }
    warnings
}

/// Returns a warning if the account `name` leaves routes behind when it is deleted.
pub(crate) fn of_deletion(name: &Name, state: &State) -> Option<String> {
    let scope = state.access().get(name)?.whole().and_then(editors_scope)?;
    let own = Selection::default()
        .with_prefixes(&scope.prefixes)
        .with_kinds(Kind::is_route);
    let names = listed(own.resources(state).map(|it| it.key.to_string()))?;
    Some(format!(
        "the account leaves {names}; unless another account has its prefix, shared services now treat it like an admin's route"
    ))
}

/// A list of an account whose entries can overlap with those of other accounts.
struct List {
    noun: &'static str,
    entries: fn(&AccountDocument) -> &[String],
    overlaps: fn(&String, &AccountDocument) -> bool,
    effect: &'static str,
}

const FIRST_WINS: &str = "so the first by name is used unless the client chooses one";

const LISTS: [List; 6] = [
    List {
        noun: "prefix",
        entries: |own| writing_scope(own).map_or(&[], |it| &it.prefixes),
        overlaps: |prefix, other| writing_scope(other).is_some_and(|it| it.overlaps_prefix(prefix)),
        effect: "so both can change the same resources",
    },
    List {
        noun: "host",
        entries: |own| editors_scope(own).map_or(&[], |it| &it.hostnames),
        overlaps: |host, other| editors_scope(other).is_some_and(|it| it.overlaps_host(host)),
        effect: "so one can take the other's requests",
    },
    List {
        noun: "subject",
        entries: |own| &own.spec.subjects,
        overlaps: |subject, other| other.spec.subjects.contains(subject),
        effect: FIRST_WINS,
    },
    List {
        noun: "subject pattern",
        entries: |own| &own.options.subject_patterns,
        overlaps: |own, other| {
            let mut patterns = other.options.subject_patterns.iter();
            other.options.matches(own) || patterns.any(|it| matches_pattern(own, it))
        },
        effect: FIRST_WINS,
    },
    List {
        noun: "group",
        entries: |own| &own.spec.groups,
        overlaps: |group, other| other.spec.groups.contains(group),
        effect: FIRST_WINS,
    },
    List {
        noun: "certificate",
        entries: |own| &own.spec.certificates,
        overlaps: |name, other| other.spec.certificates.contains(name),
        effect: FIRST_WINS,
    },
];

fn writing_scope(account: &AccountDocument) -> Option<&Scope> {
    account
        .spec
        .scope
        .as_ref()
        .filter(|_| account.spec.role != Role::Viewer)
}

fn editors_scope(account: &AccountDocument) -> Option<&Scope> {
    account
        .spec
        .scope
        .as_ref()
        .filter(|_| account.spec.role == Role::Editor)
}

/// Names the stored resources that `old` may write and `new` may not.
fn lost_resources(old: &Scope, new: &Scope, state: &State) -> Option<String> {
    if old == new {
        return None;
    }
    let own = Selection::default().with_prefixes(&old.prefixes);
    let lost = own.resources(state).filter(|it| {
        new.check_document(&it.key, &it.spec).is_err()
            && old.check_document(&it.key, &it.spec).is_ok()
    });
    let names = listed(lost.map(|resource| resource.key.to_string()))?;
    Some(format!(
        "the new scope does not cover {names}, which the account can then neither change nor delete"
    ))
}

fn listed(mut names: impl Iterator<Item = String>) -> Option<String> {
    let first = names.by_ref().take(NAMES_MAX).join(", ");
    match names.count() {
        0 => Some(first).filter(|it| !it.is_empty()),
        more => Some(format!("{first} and {more} more")),
    }
}

/// Returns warnings about entries that have no effect on this node, or another than they seem to.
fn of_entries(account: &AccountDocument, callers: &Callers) -> Vec<String> {
    let spec = &account.spec;
    let mut warnings = Vec::new();
    let identities = [
        &spec.subjects,
        &spec.groups,
        &account.options.subject_patterns,
    ];
    if identities.iter().any(|it| !it.is_empty()) && callers.oidc_keys().is_none() {
        warnings
            .push("`subjects` and `groups` need `admin.oidc`, which this node lacks".to_owned());
    }
    if !spec.certificates.is_empty() && !callers.certificates_need_account() {
        let warning = "`certificates` needs `admin.tls.clients = \"accounts\"`, which this node \
                       lacks; without it, every client certificate has the role admin";
        warnings.push(warning.to_owned());
    }
    let starred = spec.subjects.iter().filter(|it| it.contains('*'));
    warnings.extend(starred.map(|subject| {
        format!("the `*` in the subject {subject:?} is literal; use `subjectPatterns` (--subject-pattern)")
    }));
    let prefixes = spec.scope.iter().flat_map(|scope| &scope.prefixes);
    let unterminated = prefixes.filter(|prefix| !prefix.ends_with(['-', '.', '_']));
    warnings.extend(unterminated.map(|prefix| {
        format!(
            "the prefix {prefix:?} also covers names such as \"{prefix}2\"; consider \"{prefix}-\""
        )
    }));
    warnings
}
