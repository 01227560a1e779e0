//! Finds texts that several patterns match. Paths without expressions are merged segment by segment.
//! Expressions need a search through the product of their automata, which has a budget.

use std::cell::{Cell, RefCell};
use std::collections::{HashMap, HashSet, VecDeque};
use std::rc::Rc;

use itertools::Itertools as _;
use raftgate_model::spec::{PathMatch, PathMatchType, ValueMatch};
use regex_automata::hybrid::LazyStateID;
use regex_automata::hybrid::dfa::{Cache, DFA};
use regex_automata::nfa::thompson;
use regex_automata::util::{start, syntax};
use regex_automata::{Anchored, MatchKind};

use raftgate_table::index::accepts;

/// The text for a part that may be anything.
pub(super) const FILLER: &str = "any";
/// The endings that take a path past more specific rules.
const ENDINGS: [&str; 5] = ["", "/any", "/", "/any/any", "/any/any/any/any"];
/// The visible characters, with the most readable first.
const ALPHABET: &[u8] =
    br##"xabcdefghijklmnopqrstuvwyz/1023456789ABCDEFGHIJKLMNOPQRSTUVWXYZ-_.~:@,=+!$&'()*;% "#<>?[\]^`{|}"##;
/// The normalised paths that every backend reads alike.
const PLAIN_PATH: &str = r"/|(/\.*([\w~:@,=+!$&'()*-]|%20|%[89A-F][0-9A-F])([\w.~:@,=+!$&'()*-]|%20|%[89A-F][0-9A-F])*)+/?";
/// The number of states that one search visits.
const STATES_MAX: usize = 4_096;
/// The number of automata that are kept, and of results.
const AUTOMATA_MAX: usize = 256;

/// The expressions that a text must match, and those that it must not.
type Question = (Vec<String>, Vec<String>);

/// The searches of one examination, and the work that it may still do.
#[derive(Default)]
pub(super) struct Solver {
    automata: RefCell<HashMap<String, Rc<Automaton>>>,
    /// The results of recent searches, because many hosts often have the same paths.
    results: RefCell<HashMap<Question, Option<String>>>,
    /// The remaining budget. A unit is about a tenth of a microsecond.
    left: Cell<usize>,
    is_incomplete: Cell<bool>,
}

struct Automaton {
    dfa: DFA,
    cache: RefCell<Cache>,
}

impl Automaton {
    fn new(expression: &str) -> Option<Automaton> {
        // Clearing the cache would invalidate the states of a search.
        let config = DFA::config()
            .match_kind(MatchKind::All)
            .minimum_cache_clear_count(Some(0));
        let dfa = DFA::builder()
            .configure(config)
            .syntax(syntax::Config::new().unicode(false).utf8(false))
            .thompson(thompson::Config::new().utf8(false))
            .build(expression)
            .ok()?;
        Some(Automaton {
            cache: dfa.create_cache().into(),
            dfa,
        })
    }

    fn start(&self) -> Option<LazyStateID> {
        let config = start::Config::new().anchored(Anchored::Yes);
        self.dfa
            .start_state(&mut self.cache.borrow_mut(), &config)
            .ok()
    }

    fn next(&self, state: LazyStateID, byte: u8) -> Option<LazyStateID> {
        self.dfa
            .next_state(&mut self.cache.borrow_mut(), state, byte)
            .ok()
    }

    fn accepts(&self, state: LazyStateID) -> Option<bool> {
        let end = self.dfa.next_eoi_state(&mut self.cache.borrow_mut(), state);
        Some(end.ok()?.is_match())
    }
}

/// Returns the match for a prefix.
pub(super) fn prefix(value: &str) -> PathMatch {
    PathMatch {
        match_type: PathMatchType::PathPrefix,
        value: value.into(),
        pattern: None,
    }
}

/// Returns a text with which every path of a match starts.
pub(super) fn literal_start(path: &PathMatch) -> &str {
    match &path.pattern {
        Some(pattern) => str::from_utf8(pattern.literal()).unwrap_or_default(),
        None => path.value.split('{').next().unwrap_or_default(),
    }
}

fn segments(path: &PathMatch) -> impl Iterator<Item = &str> {
    let is_prefix = path.match_type == PathMatchType::PathPrefix;
    path.value
        .split('/')
        .skip(1)
        .filter(move |segment| !(is_prefix && segment.is_empty()))
}

fn expression(path: &PathMatch) -> String {
    if let Some(pattern) = &path.pattern {
        // The two expressions of a gRPC match have their own anchors.
        let is_call =
            pattern.text().starts_with("/(?:") || pattern.text().starts_with("/[^/]+/(?:");
        let mut text = pattern.text().to_owned();
        while is_call && (text.contains("/(?:^") || text.contains("$)/")) {
            text = text.replace("/(?:^", "/(?:").replace("$)/", ")/");
        }
        return text;
    }
    let parts = segments(path).map(|segment| match segment.as_bytes() {
        [b'{', b'*', ..] => "/.+".to_owned(),
        [b'{', ..] => "/[^/]+".to_owned(),
        _ => format!("/{}", regex_syntax::escape(segment)),
    });
    let rest = (path.match_type == PathMatchType::PathPrefix).then(|| "(/.*)?".to_owned());
    parts.chain(rest).collect()
}

/// Returns the shortest path that has the literal segments of all matches.
fn merged(paths: &[&PathMatch]) -> String {
    let mut parts = Vec::new();
    for (index, segment) in paths.iter().flat_map(|path| segments(path).enumerate()) {
        parts.resize(parts.len().max(index + 1), FILLER);
        if !segment.starts_with('{') {
            parts[index] = segment;
        }
    }
    parts.into_iter().flat_map(|part| ["/", part]).collect()
}

impl Solver {
    pub(super) fn new(budget: usize) -> Solver {
        Solver {
            left: budget.into(),
            ..Solver::default()
        }
    }

    /// Takes `units` from the budget. Returns `None` if it has run out.
    pub(super) fn spend(&self, units: usize) -> Option<()> {
        let left = self.left.get().checked_sub(units);
        self.left.set(left.unwrap_or(0));
        self.is_incomplete.update(|was| was || left.is_none());
        left.map(drop)
    }

    /// Returns true if any work was skipped.
    pub(super) fn is_incomplete(&self) -> bool {
        self.is_incomplete.get()
    }

    /// Returns a few paths that meet all of `wanted`, and none of `avoided`.
    pub(super) fn paths(&self, wanted: &[&PathMatch], avoided: &[&PathMatch]) -> Vec<String> {
        let shortest = if avoided.is_empty() && wanted.iter().all(|path| path.pattern.is_none()) {
            Some(merged(wanted))
        } else {
            let required = wanted
                .iter()
                .map(|path| expression(path))
                .chain([PLAIN_PATH.to_owned()]);
            self.text(
                required.collect(),
                avoided.iter().map(|path| expression(path)).collect(),
            )
        };
        let longer = shortest
            .iter()
            .flat_map(|start| ENDINGS.map(|ending| format!("{start}{ending}").replace("//", "/")));
        let fits = |text: &String| {
            !text.is_empty()
                && wanted.iter().all(|path| accepts(path, text))
                && !avoided.iter().any(|path| accepts(path, text))
        };
        longer.filter(fits).unique().collect()
    }

    /// Returns true if `outer` matches every path of `inner`.
    pub(super) fn includes(&self, outer: &PathMatch, inner: &PathMatch) -> bool {
        let has_examples = self
            .paths(&[inner], &[])
            .iter()
            .all(|path| accepts(outer, path));
        let has_expression = outer.pattern.is_some() || inner.pattern.is_some();
        has_examples && (!has_expression || self.paths(&[inner], &[outer]).is_empty())
    }

    /// Returns a value that meets all conditions.
    pub(super) fn value(&self, conditions: &[&ValueMatch]) -> Option<String> {
        let mut expressions = vec![r"\S(.*\S)?".to_owned()];
        let fits = |text: &String| {
            conditions
                .iter()
                .all(|condition| condition.matches(text.as_bytes()))
        };
        for condition in conditions {
            match condition {
                ValueMatch::Exact(text) => return Some(text.clone()).filter(fits),
                // If networks overlap, one of them starts within all others.
                ValueMatch::RegularExpression(pattern) if pattern.networks().is_some() => {
                    let starts = conditions.iter().filter_map(|condition| match condition {
                        ValueMatch::RegularExpression(pattern) => pattern.networks(),
                        ValueMatch::Exact(_) => None,
                    });
                    return starts
                        .flat_map(|networks| networks.edges())
                        .map(|edge| edge.to_string())
                        .find(fits);
                }
                ValueMatch::RegularExpression(pattern) => {
                    expressions.push(pattern.text().to_owned())
                }
            }
        }
        Some(self.text(expressions, Vec::new()).unwrap_or_default()).filter(fits)
    }

    /// Returns the shortest text that all of `wanted` match, and none of `avoided`.
    fn text(&self, wanted: Vec<String>, avoided: Vec<String>) -> Option<String> {
        let question = (wanted, avoided);
        let mut results = self.results.borrow_mut();
        if let Some(known) = results.get(&question) {
            self.spend(10)?;
            return known.clone();
        }
        let (wanted, avoided) = &question;
        let automata: Option<Vec<_>> = wanted
            .iter()
            .chain(avoided)
            .map(|text| self.automaton(text.clone()))
            .collect();
        let result = automata.and_then(|automata| self.search(&automata, wanted.len()));
        self.is_incomplete.update(|was| was || result.is_none());
        if results.len() == AUTOMATA_MAX {
            results.clear();
        }
        results.entry(question).or_insert(result?).clone()
    }

    fn automaton(&self, expression: String) -> Option<Rc<Automaton>> {
        let mut automata = self.automata.borrow_mut();
        if let Some(known) = automata.get(&expression) {
            return Some(Rc::clone(known));
        }
        self.spend(1_000)?;
        if automata.len() == AUTOMATA_MAX {
            automata.clear();
        }
        let automaton = Rc::new(Automaton::new(&expression)?);
        automata.insert(expression, Rc::clone(&automaton));
        Some(automaton)
    }

    /// Searches breadth first. The outer value is `None` if the search was cut short.
    fn search(&self, automata: &[Rc<Automaton>], wanted_count: usize) -> Option<Option<String>> {
        let start: Vec<_> = automata
            .iter()
            .map(|automaton| automaton.start())
            .collect::<Option<_>>()?;
        let mut seen = HashSet::from([start.clone()]);
        let mut pending = VecDeque::from([(start, String::new())]);
        let mut next = Vec::new();
        while let Some((states, text)) = pending.pop_front() {
            self.spend(ALPHABET.len())
                .filter(|()| seen.len() < STATES_MAX)?;
            let each = || automata.iter().zip(&states).enumerate();
            let mut is_found = true;
            for (index, (automaton, state)) in each() {
                is_found &= automaton.accepts(*state)? == (index < wanted_count);
            }
            if is_found {
                return Some(Some(text));
            }
            'bytes: for &byte in ALPHABET {
                next.clear();
                for (index, (automaton, state)) in each() {
                    next.push(automaton.next(*state, byte)?);
                    if index < wanted_count && next[index].is_dead() {
                        continue 'bytes;
                    }
                }
                if pending.back().is_none_or(|(last, _)| *last != next) && seen.insert(next.clone())
                {
                    pending.push_back((next.clone(), format!("{text}{}", char::from(byte))));
                }
            }
        }
        Some(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_search_uses_little_of_the_budget() {
        let solver = Solver::new(50_000);
        let text = |avoided| solver.text(vec!["/dev/[0-9]+".to_owned()], avoided);
        for _ in 0..1_000 {
            assert_eq!(text(Vec::new()).unwrap(), "/dev/1");
            assert_eq!(text(vec![".*1".to_owned()]).unwrap(), "/dev/0");
        }
        assert!(!solver.is_incomplete());
    }
}
