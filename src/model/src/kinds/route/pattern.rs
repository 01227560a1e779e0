//! Regular expressions in matches. They use the `regex` crate, so matching takes linear time.
//!
//! Expressions match bytes: `.` is any byte except a line feed, and `\w`, `\d`, `\s` and `(?i)`
//! cover only ASCII, as in RE2, which Envoy uses. With full Unicode support, `\w{3}` would compile
//! to 260 kB. Many routes may use the same expression, so identical expressions share one compiled
//! regex. An expression that is only a string prefix, such as `/api.*`, needs none.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, LazyLock, Weak};

use itertools::Itertools as _;
use parking_lot::Mutex;
use regex::bytes::{Regex, RegexBuilder};
use regex_syntax::ParserBuilder;
use regex_syntax::hir::{Class, Hir, HirKind, Look};

use super::string_prefix::StringPrefix;
use crate::spec::Networks;

/// The maximum length of an expression, in bytes.
pub const PATTERN_BYTES_MAX: usize = 1024;

/// The maximum size of a compiled expression. The expression's lazy DFA may also use up to this
/// much memory in each thread.
const COMPILED_BYTES_MAX: usize = 64 * 1024;

/// The minimum cache size at which unused entries are removed.
const SWEEP_MIN: usize = 64;

/// The maximum nesting depth of groups.
const NEST_MAX: u32 = 64;

/// A compiled regular expression that must match a whole value, or a pair of expressions for the
/// service and method in a gRPC path.
///
/// Two patterns are equal if their text and form are equal.
#[derive(Clone)]
pub struct Pattern {
    text: Box<str>,
    form: Form,
    literal: Box<[u8]>,
    /// The lengths that decide precedence. See [`Pattern::lengths`].
    lengths: (usize, usize),
    /// Whether the pattern matches only `literal`.
    is_literal: bool,
}

/// The part of the input that each compiled expression is matched against.
#[derive(Clone)]
enum Form {
    /// One expression for the whole value.
    Whole(Matcher),
    /// Separate expressions for the two parts of `/service/method`. A missing expression matches
    /// any name.
    Call {
        service: Option<Matcher>,
        method: Option<Matcher>,
    },
    /// No expression: the value is an IP address in these networks.
    Address(Networks),
}

/// One compiled expression.
#[derive(Clone)]
enum Matcher {
    Regex(Arc<Regex>),
    Prefix(Arc<StringPrefix>),
}

impl Matcher {
    fn is_match(&self, value: &[u8]) -> bool {
        match self {
            Matcher::Regex(regex) => regex.is_match(value),
            Matcher::Prefix(prefix) => prefix.matches(value),
        }
    }

    /// Returns a matcher that ignores case. An expression that would become too large stays
    /// case-sensitive.
    fn ignoring_case(&self) -> Matcher {
        match self {
            Matcher::Regex(regex) => compiled(&REGEX_CACHE, &format!("(?i){}", regex.as_str()))
                .map_or_else(|_| self.clone(), Matcher::Regex),
            Matcher::Prefix(prefix) => Matcher::Prefix(Arc::new(prefix.ignoring_case())),
        }
    }
}

/// Parses an expression. The error is a message for the user.
pub(super) fn parse(text: &str) -> Result<Hir, String> {
    let mut parser = ParserBuilder::new()
        .utf8(false)
        .unicode(false)
        .nest_limit(NEST_MAX)
        .build();
    let (problem, offset) = match parser.parse(text) {
        Ok(tree) => return Ok(tree),
        Err(regex_syntax::Error::Parse(error)) => {
            (error.kind().to_string(), error.span().start.offset)
        }
        Err(regex_syntax::Error::Translate(error)) => {
            (error.kind().to_string(), error.span().start.offset)
        }
        Err(error) => return Err(format!("not a regular expression: {error}")),
    };
    Err(format!(
        "not a regular expression: {problem} at byte {offset}"
    ))
}

impl Pattern {
    /// Compiles `text`, in the syntax of the `regex` crate (no look-around or back-references). The
    /// error is a message for the user.
    pub fn new(text: &str) -> Result<Pattern, String> {
        // Parse the bare expression first, to reject input like `a)|(b` that is only valid inside
        // the anchoring group.
        let tree = parse(text)?;
        let matcher = match StringPrefix::of(text, &tree) {
            Some(prefix) => Matcher::Prefix(Arc::new(prefix)),
            None => Matcher::Regex(compiled(&REGEX_CACHE, text)?),
        };
        let is_literal = matches!(tree.kind(), HirKind::Literal(_));
        let form = Form::Whole(matcher);
        let literal = leading_literal(&tree).into();
        Ok(Pattern {
            text: text.into(),
            form,
            literal,
            lengths: (text.len(), 0),
            is_literal,
        })
    }

    /// Builds a pattern for the IP addresses in `networks`.
    pub(super) fn of_networks(networks: Vec<ipnet::IpNet>) -> Pattern {
        Pattern {
            text: itertools::join(itertools::sorted(&networks), ", ").into(),
            form: Form::Address(Networks::of(networks)),
            literal: Box::default(),
            lengths: (0, 0),
            is_literal: false,
        }
    }

    /// Returns the networks, if the pattern is for IP addresses.
    pub fn networks(&self) -> Option<&Networks> {
        match &self.form {
            Form::Address(networks) => Some(networks),
            Form::Whole(_) | Form::Call { .. } => None,
        }
    }

    /// Builds a pattern for gRPC paths. The service and the method are matched separately and in
    /// full, so neither expression can cross a `/`.
    pub fn of_call(service: Option<&Pattern>, method: Option<&Pattern>) -> Pattern {
        let text = |part: Option<&Pattern>| {
            part.map_or_else(|| "[^/]+".to_owned(), |part| format!("(?:{})", part.text))
        };
        let regex = |part: Option<&Pattern>| match &part?.form {
            Form::Whole(matcher) => Some(matcher.clone()),
            Form::Call { .. } | Form::Address(_) => None,
        };
        let mut literal = [b"/".as_slice(), service.map_or(&[], Pattern::literal)].concat();
        if service.is_some_and(|service| service.is_literal) {
            literal.push(b'/');
        }
        Pattern {
            text: format!("/{}/{}", text(service), text(method)).into(),
            form: Form::Call {
                service: regex(service),
                method: regex(method),
            },
            literal: literal.into(),
            lengths: [service, method]
                .map(|part| part.map_or(0, |part| part.text.len()))
                .into(),
            is_literal: false,
        }
    }

    /// Returns a version of the pattern for lower-case paths, or `None` if it contains no
    /// upper-case letter.
    pub fn ignoring_case(&self) -> Option<Pattern> {
        if !self.text.bytes().any(|byte| byte.is_ascii_uppercase()) && !self.text.contains("\\x") {
            return None;
        }
        let form = match &self.form {
            Form::Address(_) => return None,
            Form::Whole(matcher) => Form::Whole(matcher.ignoring_case()),
            Form::Call { service, method } => Form::Call {
                service: service.as_ref().map(Matcher::ignoring_case),
                method: method.as_ref().map(Matcher::ignoring_case),
            },
        };
        // Escapes in a path keep their upper-case digits, so the literal must end before the first
        // escape.
        let literal = self
            .literal
            .iter()
            .take_while(|byte| **byte != b'%')
            .map(u8::to_ascii_lowercase)
            .collect();
        Some(Pattern {
            text: self.text.clone(),
            form,
            literal,
            lengths: self.lengths,
            is_literal: false,
        })
    }

    /// Returns the source text of the pattern.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Returns a prefix that every matching value starts with. This is not necessarily the longest
    /// such prefix.
    pub fn literal(&self) -> &[u8] {
        &self.literal
    }

    /// Returns texts in lower case that every matching value contains, in some case. It parses the expression again.
    pub fn fragments(&self) -> Vec<Vec<u8>> {
        let mut fragments = vec![Vec::new()];
        if let (Form::Whole(_), Ok(tree)) = (&self.form, parse(&self.text)) {
            add_fragments(&tree, &mut fragments);
        }
        fragments.retain(|fragment| !fragment.is_empty());
        fragments
    }

    /// Returns the lengths used to rank longer expressions first: the length of the text or, for
    /// gRPC, the lengths of the service and method expressions.
    pub fn lengths(&self) -> (usize, usize) {
        self.lengths
    }

    /// Returns true if the pattern matches all of `value`.
    pub fn matches(&self, value: &[u8]) -> bool {
        match &self.form {
            Form::Whole(regex) => regex.is_match(value),
            Form::Address(networks) => networks.contains_text(value),
            Form::Call { service, method } => {
                call_parts(value).is_some_and(|(service_name, method_name)| {
                    let accepts = |regex: &Option<Matcher>, name| {
                        regex.as_ref().is_none_or(|regex| regex.is_match(name))
                    };
                    accepts(service, service_name) && accepts(method, method_name)
                })
            }
        }
    }

    /// Returns the index of the group with this name or number. Group 0 is the whole value.
    pub(crate) fn group_index(&self, name: &str) -> Option<usize> {
        let regex = match &self.form {
            Form::Whole(Matcher::Regex(regex)) => regex,
            Form::Whole(Matcher::Prefix(_)) => return name.parse().ok().filter(|it| *it == 0),
            Form::Call { .. } | Form::Address(_) => return None,
        };
        match name.parse() {
            Ok(index) => (index < regex.captures_len()).then_some(index),
            Err(_) => regex.capture_names().position(|own| own == Some(name)),
        }
    }

    /// Returns the part of `value` that a group matches, which is empty for an unused group.
    pub fn group<'v>(&self, name: &str, value: &'v str) -> Option<&'v str> {
        let index = self.group_index(name)?;
        let Form::Whole(Matcher::Regex(regex)) = &self.form else {
            return self.matches(value.as_bytes()).then_some(value);
        };
        let found = regex.captures(value.as_bytes())?.get(index);
        value.get(found.map_or(0..0, |found| found.range()))
    }

    /// Returns the number of expressions in the pattern.
    pub(crate) fn regex_count(&self) -> usize {
        self.matchers().count()
    }

    /// Returns true if the pattern has only string prefixes, which are not compiled.
    pub(crate) fn is_string_prefix(&self) -> bool {
        self.matchers().all(|it| matches!(it, Matcher::Prefix(_)))
    }

    fn matchers(&self) -> impl Iterator<Item = &Matcher> {
        let both = match &self.form {
            Form::Address(_) => [None, None],
            Form::Whole(matcher) => [Some(matcher), None],
            Form::Call { service, method } => [service.as_ref(), method.as_ref()],
        };
        both.into_iter().flatten()
    }
}

/// The compiled expressions that are in use, indexed by their text.
static REGEX_CACHE: LazyLock<Mutex<RegexCache>> = LazyLock::new(Mutex::default);

#[derive(Default)]
struct RegexCache {
    by_text: HashMap<Box<str>, Weak<Regex>>,
    /// The cache size at which unused entries will next be removed.
    sweep_at: usize,
}

impl RegexCache {
    fn get(&self, text: &str) -> Option<Arc<Regex>> {
        self.by_text.get(text).and_then(Weak::upgrade)
    }

    /// Caches `regex`, unless another thread cached the same text first. Returns the cached regex.
    fn keep(&mut self, text: &str, regex: Regex) -> Arc<Regex> {
        if let Some(first) = self.get(text) {
            return first;
        }
        if self.by_text.len() >= self.sweep_at {
            self.by_text.retain(|_, regex| regex.strong_count() > 0);
            self.sweep_at = (self.by_text.len() * 2).max(SWEEP_MIN);
        }
        let regex = Arc::new(regex);
        self.by_text.insert(text.into(), Arc::downgrade(&regex));
        regex
    }
}

/// Returns the regex for `text` from the cache, or compiles it. Compiling takes milliseconds, so it
/// happens outside the lock.
fn compiled(cache: &Mutex<RegexCache>, text: &str) -> Result<Arc<Regex>, String> {
    let lock = || cache.lock();
    if let Some(regex) = lock().get(text) {
        return Ok(regex);
    }
    let regex = compile(text)?;
    Ok(lock().keep(text, regex))
}

fn compile(text: &str) -> Result<Regex, String> {
    RegexBuilder::new(&format!("^(?:{text})$"))
        .unicode(false)
        .size_limit(COMPILED_BYTES_MAX)
        .dfa_size_limit(COMPILED_BYTES_MAX)
        .nest_limit(NEST_MAX + 2)
        .build()
        .map_err(|error| match error {
            regex::Error::CompiledTooBig(limit) => {
                format!(
                    "compiles to more than {limit} bytes: use fewer repetitions or smaller classes"
                )
            }
            _ => "not a regular expression: it has an unterminated comment or flag".to_owned(),
        })
}

/// Splits `/service/method` into its two parts, which must not be empty.
fn call_parts(path: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut parts = path.strip_prefix(b"/")?.split(|byte| *byte == b'/');
    match (parts.next(), parts.next(), parts.next()) {
        (Some(service), Some(method), None) if !service.is_empty() && !method.is_empty() => {
            Some((service, method))
        }
        _ => None,
    }
}

/// Extends the last of the `fragments` with the texts that `tree` requires, and begins another after each gap.
fn add_fragments(tree: &Hir, fragments: &mut Vec<Vec<u8>>) {
    let text = match tree.kind() {
        HirKind::Concat(parts) => {
            return parts.iter().for_each(|part| add_fragments(part, fragments));
        }
        HirKind::Capture(capture) => return add_fragments(&capture.sub, fragments),
        HirKind::Literal(literal) => Some(literal.0.to_ascii_lowercase()),
        // `(?i)` turns each letter into a class.
        HirKind::Class(Class::Bytes(class)) => {
            let bytes = class.iter().flat_map(|range| range.start()..=range.end());
            bytes
                .map(|byte| byte.to_ascii_lowercase())
                .all_equal_value()
                .ok()
                .map(|byte| vec![byte])
        }
        _ => None,
    };
    match text.zip(fragments.last_mut()) {
        Some((text, last)) => last.extend(text),
        None => fragments.push(Vec::new()),
    }
}

fn leading_literal(tree: &Hir) -> &[u8] {
    match tree.kind() {
        HirKind::Literal(literal) => &literal.0,
        HirKind::Concat(parts) => {
            let first = parts
                .iter()
                .find(|part| !matches!(part.kind(), HirKind::Look(Look::Start)));
            first.map_or(&[], leading_literal)
        }
        HirKind::Capture(capture) => leading_literal(&capture.sub),
        HirKind::Alternation(branches) => branches
            .iter()
            .map(leading_literal)
            .reduce(common_prefix)
            .unwrap_or_default(),
        _ => &[],
    }
}

fn common_prefix<'a>(left: &'a [u8], right: &[u8]) -> &'a [u8] {
    &left[..left
        .iter()
        .zip(right)
        .take_while(|(left, right)| left == right)
        .count()]
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Pattern) -> bool {
        self.text == other.text
            && matches!(self.form, Form::Whole(_)) == matches!(other.form, Form::Whole(_))
    }
}

impl Eq for Pattern {}

impl fmt::Debug for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Pattern({:?})", self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_whole_value_must_match() {
        let pattern = Pattern::new("a|ab").unwrap();
        assert!(pattern.matches(b"a") && pattern.matches(b"ab"));
        assert!(!pattern.matches(b"abc") && !pattern.matches(b"xab") && !pattern.matches(b"a\n"));
        assert!(Pattern::new("/caf.*").unwrap().matches("/café".as_bytes()));
    }

    #[test]
    fn services_and_methods_are_matched_separately() {
        let [service, method] =
            ["shop[.].*|^user$", "Get|List$"].map(|text| Pattern::new(text).unwrap());
        let call = Pattern::of_call(Some(&service), Some(&method));
        assert_eq!(
            (call.text(), call.literal(), call.regex_count()),
            ("/(?:shop[.].*|^user$)/(?:Get|List$)", &b"/"[..], 2)
        );
        for path in ["/shop.A/Get", "/shop./List", "/user/Get"] {
            assert!(call.matches(path.as_bytes()), "{path}");
        }
        for path in [
            "/shop.A/B/Get",
            "/shop.A/Gets",
            "/users/Get",
            "/shop.A/",
            "//Get",
            "shop.A/Get",
            "/shop.A/Get/",
            "/",
            "",
        ] {
            assert!(!call.matches(path.as_bytes()), "{path}");
        }
        let of_service = Pattern::of_call(Some(&Pattern::new("shop.*").unwrap()), None);
        assert_eq!(
            (of_service.literal(), of_service.regex_count()),
            (&b"/shop"[..], 1)
        );
        assert!(
            of_service.matches(b"/shop.A/X")
                && !of_service.matches(b"/shop.A/")
                && !of_service.matches(b"/shop/a/X")
        );
        let of_one_service = Pattern::of_call(Some(&Pattern::new(r"shop\.A").unwrap()), None);
        assert!(of_one_service.literal() == b"/shop.A/" && of_one_service.matches(b"/shop.A/X"));
        let of_method = Pattern::of_call(None, Some(&Pattern::new(".*").unwrap()));
        assert!(
            of_method.matches(b"/a/X")
                && !of_method.matches(b"//X")
                && !of_method.matches(b"/a/b/X")
        );
        assert_ne!(Pattern::new(of_method.text()).unwrap(), of_method);
    }

    #[test]
    fn equal_texts_share_one_regex_while_it_is_in_use() {
        let whole = |pattern: &Pattern| match &pattern.form {
            Form::Whole(Matcher::Regex(regex)) => Arc::clone(regex),
            _ => panic!("{pattern:?}"),
        };
        let [one, other] = [(), ()].map(|()| Pattern::new("one text, [0-9]+ times").unwrap());
        assert!(Arc::ptr_eq(&whole(&one), &whole(&other)));
        let cache = Mutex::new(RegexCache::default());
        let held: Vec<_> = (0..10)
            .map(|number| compiled(&cache, &format!("held {number}")).unwrap())
            .collect();
        for number in 0..10 * SWEEP_MIN {
            compiled(&cache, &format!("let go of {number}")).unwrap();
        }
        assert!(Arc::ptr_eq(&held[3], &compiled(&cache, "held 3").unwrap()));
        let mut cache = cache.into_inner();
        assert!(
            cache.by_text.len() <= 2 * SWEEP_MIN,
            "{}",
            cache.by_text.len()
        );
        assert!(
            Arc::ptr_eq(&held[4], &cache.keep("held 4", compile("held 4").unwrap())),
            "the first one stays"
        );
    }

    #[test]
    fn everything_that_matches_begins_with_the_literal() {
        for (text, expected) in [
            ("/a/b[0-9]+", "/a/b"),
            ("^/a/.*$", "/a/"),
            ("(/a/(b))?c", ""),
            ("(/x/y)z", "/x/y"),
            ("/a|/ab", "/a"),
            ("(?i)/a", "/"),
            ("/ab*", "/a"),
            ("", ""),
        ] {
            assert_eq!(
                String::from_utf8_lossy(Pattern::new(text).unwrap().literal()),
                expected,
                "{text}"
            );
        }
    }

    #[test]
    fn invalid_expressions_are_refused_with_the_position() {
        for (text, expected) in [
            ("/a(", "unclosed group at byte 2"),
            ("a)|(?:b", "unopened group at byte 1"),
            (r"(.)\1", "backreferences are not supported at byte 3"),
            ("(?=a)", "look-around"),
            (r"[\w]{1000}{100}", "compiles to more than"),
            ("(?x)a # b", "comment"),
        ] {
            let error = Pattern::new(text).unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
        assert!(Pattern::new(&"(".repeat(500)).is_err());
    }
}
