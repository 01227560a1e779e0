//! Warnings about a change of an account. An overlap is reported only by the change that adds it.

use raftgate_model::access::{Account, AccountSpec, Role, Scope, matches_pattern};
use raftgate_model::{Kind, Name, Selection, State};

use crate::findings::Findings;
use crate::{Fact, Finding, codes};

/// Returns the warnings for giving the account `name` the document `new`.
pub fn of(name: &Name, new: &AccountSpec, state: &State) -> Findings {
    let old = state.access().get(name).and_then(Account::spec);
    let others = state
        .access()
        .accounts_after(None)
        .filter(|it| it.name != *name);
    let others: Vec<_> = others
        .filter_map(|it| Some((&it.name, it.spec()?)))
        .collect();
    let mut warnings = of_entries(new);
    for list in &LISTS {
        let known = old.map(list.entries).unwrap_or_default();
        for entry in (list.entries)(new).iter().filter(|it| !known.contains(it)) {
            let overlapping = others
                .iter()
                .filter(|(_, other)| (list.overlaps)(entry, other));
            let names = listed(overlapping.map(|(name, _)| format!("account {:?}", name.as_str())));
            let List { noun, effect, .. } = list;
            warnings.add(
                names.map(|names| {
                    codes::accounts_overlap(format!("{noun} {entry:?}"), names, *effect)
                }),
            );
        }
    }
    if let Some((old, new)) = old.and_then(writing_scope).zip(writing_scope(new)) {
        warnings.add(lost_resources(old, new, state));
    }
    warnings
}

/// Returns a warning if the account `name` leaves routes behind when it is deleted.
pub fn of_deletion(name: &Name, state: &State) -> Option<Finding> {
    let scope = state.access().get(name)?.spec().and_then(editors_scope)?;
    let own = Selection::default()
        .with_prefixes(&scope.prefixes)
        .with_kinds(Kind::is_route);
    let names = listed(own.resources(state).map(|route| &route.key))?;
    Some(codes::routes_left(names))
}

/// A list of an account whose entries can overlap with those of other accounts.
struct List {
    noun: &'static str,
    entries: fn(&AccountSpec) -> &[String],
    overlaps: fn(&String, &AccountSpec) -> bool,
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
        entries: |own| &own.subjects,
        overlaps: |subject, other| other.subjects.contains(subject),
        effect: FIRST_WINS,
    },
    List {
        noun: "subject pattern",
        entries: |own| &own.subject_patterns,
        overlaps: |own, other| {
            let mut patterns = other.subject_patterns.iter();
            other.matches(own) || patterns.any(|it| matches_pattern(own, it))
        },
        effect: FIRST_WINS,
    },
    List {
        noun: "group",
        entries: |own| &own.groups,
        overlaps: |group, other| other.groups.contains(group),
        effect: FIRST_WINS,
    },
    List {
        noun: "certificate",
        entries: |own| &own.certificates,
        overlaps: |name, other| other.certificates.contains(name),
        effect: FIRST_WINS,
    },
];

fn writing_scope(account: &AccountSpec) -> Option<&Scope> {
    account
        .scope
        .as_ref()
        .filter(|_| account.role != Role::Viewer)
}

fn editors_scope(account: &AccountSpec) -> Option<&Scope> {
    account
        .scope
        .as_ref()
        .filter(|_| account.role == Role::Editor)
}

/// Names the stored resources that `old` may write and `new` may not.
fn lost_resources(old: &Scope, new: &Scope, state: &State) -> Option<Finding> {
    if old == new {
        return None;
    }
    let own = Selection::default().with_prefixes(&old.prefixes);
    let lost = own.resources(state).filter(|it| {
        new.check_document(&it.key, &it.spec).is_err()
            && old.check_document(&it.key, &it.spec).is_ok()
    });
    let names = listed(lost.map(|resource| &resource.key))?;
    Some(codes::scope_shrinks(names))
}

fn listed(names: impl Iterator<Item: Into<Fact>>) -> Option<Fact> {
    Some(Fact::some_of(names)).filter(|list| *list != Fact::default())
}

/// Finds the entries that have another effect than they seem to.
fn of_entries(account: &AccountSpec) -> Findings {
    let mut found = Findings::default();
    let starred = account
        .subjects
        .iter()
        .filter(|subject| subject.contains('*'));
    found.add(starred.map(|subject| codes::literal_star(format!("{subject:?}"))));
    let prefixes = account.scope.iter().flat_map(|scope| &scope.prefixes);
    found.add(
        prefixes
            .filter(|prefix| !prefix.ends_with(['-', '.', '_']))
            .map(codes::open_prefix),
    );
    found
}

/// Finds the entries that have no effect on a node without an OpenID provider.
pub fn unusable(account: &AccountSpec, has_oidc: bool) -> Findings {
    let spec = account;
    let needs_oidc = spec.subjects.len() + spec.groups.len() + account.subject_patterns.len() > 0;
    let mut found = Findings::default();
    found.add((needs_oidc && !has_oidc).then(codes::account_needs_oidc));
    found
}
