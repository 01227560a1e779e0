//! Replaces a rule that cannot be served with one that refuses its requests.
//!
//! If a guarded rule were dropped, a broader open rule would take its requests. The controllers for
//! Gateway API and Ingress, and the table's compiler, therefore all use this module.
//!
//! A refusal names the policy [`MARK`] and has no backend. Every version responds to that with 500
//! and treats it as a guard for other spellings of the path. Its
//! matches cover at least the requests of the original:
//!
//! | the original has | the refusal has |
//! |---|---|
//! | a valid match | the same match |
//! | an expression that is invalid, or for which there is no room | a string prefix of the same length, which has the same precedence and is not compiled |
//! | an invalid `PathPrefix` | a string prefix, which precedes all of that type |
//! | anything else that is invalid, so that its precedence is unknown | a string prefix that [precedes all rules](precedes_all) of its hosts |

use serde_json::{Value, json};

use crate::Kind;
pub use crate::kinds::route::go_syntax::respelled_expression;
pub use crate::kinds::route::literal_start::covering_expression;
use crate::kinds::route::parse::ROUTE_MATCHES_MAX;
use crate::kinds::route::string_prefix::is_string_prefix;
use crate::managed::validated;
use crate::schema::report::PATTERNS_MAX;
use crate::schema::respell::respelled;
use crate::spec::{Filter, PATTERN_BYTES_MAX, Pattern, Rule};

/// The name of the policy in a refusal, or of the service if the route passes on whole connections.
pub const MARK: &str = "raftgate.refused";

const EXPRESSION: &str = "RegularExpression";
const RULES_MAX: usize = 16;
const CONDITIONS_MAX: usize = 16;

/// The facts about a rule that decide what replaces it.
#[derive(Debug, Clone, Copy)]
pub struct Unserved {
    /// The kind of the rule's route.
    pub kind: Kind,
    /// Whether the rule may have kept requests from a backend. Otherwise a match that cannot be kept
    /// is dropped, because a wider one would stop the requests of other rules.
    pub is_guarded: bool,
    /// Whether the rule's expressions may be compiled.
    pub has_room: bool,
}

/// Returns true if `rule` is a refusal.
pub fn is_refusal(rule: &Rule) -> bool {
    let is_marked =
        |it: &Filter| matches!(it, Filter::Policy(it) if it.enabled && it.name.as_str() == MARK);
    rule.backend_refs.is_empty()
        && matches!(&*rule.filters, [only] | [only, Filter::WrittenIndexes(_)] if is_marked(only))
}

/// Returns true if a refusal with this path precedes exact paths and templates too.
pub fn precedes_all(path: &Pattern) -> bool {
    path.lengths().0 >= PATTERN_BYTES_MAX && path.is_string_prefix()
}

impl Unserved {
    /// Returns the rules that replace `rule`. There is at most one, unless it has very many matches.
    pub fn rules(self, rule: &Value) -> Vec<Value> {
        if self.kind.is_stream_route() {
            return vec![json!({"backendRefs": [{"name": MARK}]})];
        }
        let filter = json!({"type": "Policy", "policy": {"name": MARK}});
        let groups = grouped(self.matches(rule), [PATTERNS_MAX, 64], |it| {
            [expressions(it).len(), 1]
        });
        groups
            .into_iter()
            .map(|it| json!({"matches": it, "filters": [filter]}))
            .collect()
    }

    /// Returns the matches that replace those of `rule`. Each is valid by itself.
    pub fn matches(self, rule: &Value) -> Vec<Value> {
        let written = match &rule["matches"] {
            Value::Null if rule.is_object() => vec![json!({})],
            Value::Array(all) if all.is_empty() => vec![json!({})],
            Value::Array(all) if all.len() <= ROUTE_MATCHES_MAX => all.clone(),
            _ => vec![Value::Null],
        };
        let replace = |it: &Value| {
            self.kept(it)
                .or_else(|| self.is_guarded.then(|| self.widened(it)))
        };
        written.iter().filter_map(replace).collect()
    }

    /// Returns a match in its stored spelling, if it is valid and has room.
    fn kept(self, written: &Value) -> Option<Value> {
        let spec = json!({"rules": [{"matches": [written]}]});
        let spec = respelled(self.kind.info().spec(), &spec).unwrap_or(spec);
        let is_possible =
            written.is_object() && (self.has_room || compiled_count(&spec["rules"][0]) == 0);
        let mut spec = is_possible.then(|| validated(self.kind, spec).ok())??;
        Some(spec["rules"][0]["matches"][0].take())
    }

    /// Returns a match that accepts at least the requests of `written`. Unknown fields of the match
    /// itself are skipped, because all conditions must be met.
    fn widened(self, written: &Value) -> Value {
        let (target, others) = match self.kind.is_grpc() {
            true => ("method", &["headers"][..]),
            false => ("path", &["method", "headers", "queryParams"][..]),
        };
        let mut result = json!({});
        // Each condition counts towards the precedence.
        let mut has_precedence = written.is_object();
        for name in others
            .iter()
            .copied()
            .filter(|name| !written[name].is_null())
        {
            let kept = match (name, &written[name]) {
                ("method", method) => self.kept_part(name, method),
                (_, Value::Array(all)) if all.len() <= CONDITIONS_MAX => {
                    all.iter().map(|it| self.condition(name, it)).collect()
                }
                _ => None,
            };
            match kept {
                Some(kept) => result[name] = kept,
                None => has_precedence = false,
            }
        }
        let original = &written[target];
        let kept = self.kept_part(target, original).filter(|_| has_precedence);
        match kept {
            _ if has_precedence && original.is_null() => {}
            Some(kept) => result[target] = kept,
            None if self.kind.is_grpc() => {
                result[target] = covering_method(original, has_precedence)
            }
            None => result[target] = covering_path(original, has_precedence),
        }
        result
    }

    fn kept_part(self, name: &str, part: &Value) -> Option<Value> {
        Some(self.kept(&json!({name: part}))?[name].take())
    }

    /// Returns a condition on a header or a parameter that accepts at least the values of `written`.
    fn condition(self, list: &str, written: &Value) -> Option<Value> {
        let kept = |it: &Value| Some(self.kept_part(list, &json!([it]))?[0].take());
        kept(written).or_else(|| {
            let text = written["value"]
                .as_str()
                .filter(|_| written["type"] == EXPRESSION)?;
            let mut wider = written.clone();
            wider["value"] = format!("(?s){}", covering_expression(text)).into();
            kept(&wider)
        })
    }
}

/// Lengthens an expression without changing its meaning, because the longer expression wins.
fn padded(expression: &str, length: usize) -> String {
    let missing = length
        .min(PATTERN_BYTES_MAX)
        .saturating_sub(expression.len());
    "^".repeat(missing) + expression
}

/// Returns a string prefix for a path or a name that is not an expression.
fn covering_text(text: &str) -> String {
    let is_plain = |it: &char| it.is_ascii_alphanumeric() || "/-_".contains(*it);
    let start: String = text.chars().take_while(is_plain).collect();
    // A request's path is normalised, and a prefix also matches without its last slash.
    let start = start.split("//").next().unwrap_or_default();
    covering_expression(start.trim_end_matches('/'))
}

fn covering_path(path: &Value, has_precedence: bool) -> Value {
    let path_type = path.get("type").map_or(Some("PathPrefix"), Value::as_str);
    let is_known = |name: &String| matches!(name.as_str(), "type" | "value");
    let has_precedence =
        has_precedence && path.as_object().is_some_and(|it| it.keys().all(is_known));
    let text = path["value"].as_str().unwrap_or_default();
    let is_path = text.starts_with('/');
    let (expression, has_precedence) = match path_type {
        Some(EXPRESSION) if !text.is_empty() => (covering_expression(text), has_precedence),
        Some("PathPrefix") if is_path => (covering_text(text), has_precedence),
        Some("Exact" | "PathTemplate") if is_path => (covering_text(text), false),
        _ => (covering_text(""), false),
    };
    let length = if has_precedence {
        text.len()
    } else {
        usize::MAX
    };
    json!({"type": EXPRESSION, "value": padded(&expression, length)})
}

fn covering_method(method: &Value, has_precedence: bool) -> Value {
    let is_expression = method["type"] == EXPRESSION;
    let cover = |name: &str| {
        let text = method[name].as_str().filter(|it| !it.is_empty())?;
        match method.get("type").map_or(Some("Exact"), Value::as_str)? {
            EXPRESSION => Some(padded(&covering_expression(text), text.len())),
            "Exact" => Some(covering_text(text)),
            _ => None,
        }
    };
    let mut result = json!({"type": EXPRESSION});
    let mut has_precedence = has_precedence && is_expression;
    for name in ["service", "method"]
        .into_iter()
        .filter(|name| !method[name].is_null())
    {
        match cover(name) {
            Some(expression) => result[name] = expression.into(),
            None => has_precedence = false,
        }
    }
    if !has_precedence || expressions(&result).is_empty() {
        result["service"] = padded(result["service"].as_str().unwrap_or(".*"), usize::MAX).into();
    }
    result
}

/// Returns the expressions in a match, or in a part or a list of matches.
fn expressions(value: &Value) -> Vec<&str> {
    match value {
        Value::Array(all) => all.iter().flat_map(expressions).collect(),
        Value::Object(_) if value["type"] == EXPRESSION => {
            let names = ["value", "service", "method"].into_iter();
            names.filter_map(|name| value[name].as_str()).collect()
        }
        Value::Object(fields) => fields.values().flat_map(expressions).collect(),
        _ => Vec::new(),
    }
}

/// Returns the number of a rule's expressions that count towards the cluster's limit.
pub fn pattern_count(rule: &Value) -> usize {
    match rule["filters"][0]["policy"]["name"] == MARK {
        true => compiled_count(rule),
        false => expressions(&rule["matches"]).len(),
    }
}

fn compiled_count(rule: &Value) -> usize {
    let all = expressions(&rule["matches"]).into_iter();
    all.filter(|it| it.len() > PATTERN_BYTES_MAX || !is_string_prefix(it))
        .count()
}

/// Divides rules, in their order, among as few routes as the limits of a route allow.
pub fn routes_of(rules: Vec<Value>) -> Vec<Vec<Value>> {
    grouped(
        rules,
        [RULES_MAX, ROUTE_MATCHES_MAX, PATTERNS_MAX],
        |rule| {
            let matches = rule["matches"].as_array().map_or(1, |it| it.len().max(1));
            [1, matches, expressions(&rule["matches"]).len()]
        },
    )
}

/// Divides `items` into consecutive groups whose total sizes stay within `limits`.
fn grouped<const N: usize>(
    items: Vec<Value>,
    limits: [usize; N],
    sizes: impl Fn(&Value) -> [usize; N],
) -> Vec<Vec<Value>> {
    let mut groups: Vec<Vec<Value>> = Vec::new();
    let mut used = [0; N];
    for item in items {
        let own = sizes(&item);
        used = std::array::from_fn(|at| used[at] + own[at]);
        match groups.last_mut() {
            Some(last) if used.iter().zip(limits).all(|(used, limit)| *used <= limit) => {
                last.push(item)
            }
            _ => {
                groups.push(vec![item]);
                used = own;
            }
        }
    }
    groups
}
