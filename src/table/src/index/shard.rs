//! Templates that share a literal prefix. Usually there is only one. If there are several, they are
//! stored in a trie of their remaining elements.
//!
//! A single template is compared with the path element by element. A trie is searched depth first,
//! trying the literal, then the parameter, then the rest parameter at each element. This yields all
//! matching templates in order of precedence. The search backtracks at a dead end, and visits only
//! nodes that match the path.
//!
//! Templates are read from their normalised text, as displayed by `model::template::Template`. An
//! element is a literal, `{name}` or `{*name}`, and braces occur nowhere else.
//!
//! `matchit` is used in a test to check the results, but not for serving requests. With a single
//! template, `matchit` is slower than a direct comparison (21 ns versus 7 ns for `/{id}`, and 32 ns
//! versus 21 ns for `/{id}/orders/{order}`). It also rejects sets that are legal here (`/{a}` and
//! `/{b}` for different methods), returns only the best match, and must be rebuilt after each
//! change.

use std::ops::ControlFlow;
use std::sync::Arc;

use super::bucket::{self, Bucket, Placed};
use super::key::{TextMap, text_map};
use super::rule::Candidate;
use super::trie::Counted;

/// Returns the leading literal elements of a template, such as `/a` for `/a/{id}/b`.
pub(crate) fn literal_prefix(template: &str) -> &str {
    // A brace always starts an element.
    &template[..template
        .find('{')
        .map_or(template.len(), |at| at.saturating_sub(1))]
}

/// Returns the rest of `template` if its literal prefix is exactly `literal`.
fn tail_under<'c>(template: &'c str, literal: &str) -> Option<&'c str> {
    // This is faster than searching for the first parameter. That search is needed only if the
    // request path contains a brace.
    let tail = template
        .strip_prefix(literal)
        .filter(|tail| tail.is_empty() || tail.starts_with("/{"))?;
    (!literal.contains('{') || literal_prefix(template) == literal).then_some(tail)
}

/// One element of a template.
#[derive(PartialEq, Eq)]
enum Element<'a> {
    Literal(&'a str),
    Parameter,
    Rest,
}

/// Splits `tail` into its first element and the remainder. Returns `None` unless `tail` starts with
/// `/`.
fn split(tail: &str) -> Option<(&str, &str)> {
    let after = tail.strip_prefix('/')?;
    Some(after.split_at(length(after.as_bytes())))
}

fn split_template(tail: &str) -> Option<(Element<'_>, &str)> {
    let (text, next) = split(tail)?;
    let element = match text.strip_prefix('{') {
        Some(name) if name.starts_with('*') => Element::Rest,
        Some(_) => Element::Parameter,
        None => Element::Literal(text),
    };
    Some((element, next))
}

/// The templates that share a literal prefix, indexed by their remaining elements. Templates whose
/// prefix has a colliding hash may be included.
#[derive(Debug, Clone)]
pub(crate) enum Shard {
    /// The usual case: all candidates have the same elements after the prefix, apart from parameter
    /// names.
    One(Bucket),
    /// A trie of different templates. It remains a trie if removals leave only one template.
    Many(Arc<Node>),
}

impl Shard {
    /// Creates a shard with one candidate.
    pub(crate) fn new(placed: Placed) -> Shard {
        Shard::One(Bucket::One(placed))
    }

    /// Adds a candidate.
    pub(crate) fn insert(&mut self, placed: Placed) {
        match self {
            Shard::One(bucket) if is_same(tail_of(bucket), template_tail(&placed.candidate)) => {
                bucket.insert(placed)
            }
            Shard::One(bucket) => {
                let mut node = Node::default();
                bucket
                    .iter()
                    .cloned()
                    .chain([placed])
                    .for_each(|placed| node.add(placed));
                *self = Shard::Many(Arc::new(node));
            }
            Shard::Many(node) => Arc::make_mut(node).add(placed),
        }
    }

    /// Removes a candidate, which must be in the shard. Returns true if it was the last one, in
    /// which case the caller must remove the shard.
    pub(crate) fn remove(&mut self, candidate: &Candidate) -> bool {
        match self {
            Shard::One(bucket) => bucket.remove(candidate),
            Shard::Many(node) => Arc::make_mut(node).remove(template_tail(candidate), candidate),
        }
    }

    /// Returns the bucket of the template that ends with `tail`.
    pub(crate) fn bucket(&self, tail: &str) -> Option<&Bucket> {
        match self {
            Shard::One(bucket) => Some(bucket).filter(|bucket| is_same(tail_of(bucket), tail)),
            Shard::Many(node) => node.bucket(tail),
        }
    }

    /// Returns a mutable reference to the bucket of the template that ends with `tail`.
    pub(crate) fn bucket_mut(&mut self, tail: &str) -> Option<&mut Bucket> {
        match self {
            Shard::One(bucket) => Some(bucket).filter(|bucket| is_same(tail_of(bucket), tail)),
            Shard::Many(node) => Arc::make_mut(node).bucket_mut(tail),
        }
    }

    /// Visits the candidates whose template has the prefix `literal` and whose remainder matches
    /// `tail`, best first.
    pub(crate) fn walk<'t, B>(
        &'t self,
        literal: &str,
        tail: &str,
        visit: &mut impl FnMut(&'t Placed) -> ControlFlow<B>,
    ) -> ControlFlow<B> {
        let tail_of = |placed: &'t Placed| tail_under(placed.candidate.pattern().1, literal);
        match self {
            Shard::One(bucket) => bucket.walk(&mut |placed| match tail_of(placed) {
                Some(template) if fits(template, tail) => visit(placed),
                _ => ControlFlow::Continue(()),
            }),
            Shard::Many(node) => node.walk(tail, &mut |placed| match tail_of(placed) {
                Some(_) => visit(placed),
                None => ControlFlow::Continue(()),
            }),
        }
    }
}

impl Counted for Shard {
    fn count(&self) -> usize {
        match self {
            Shard::One(bucket) => bucket.count(),
            Shard::Many(node) => node.count(),
        }
    }
}

/// Returns the part of a candidate's template after the literal prefix.
pub(crate) fn template_tail(candidate: &Candidate) -> &str {
    let template = candidate.pattern().1;
    &template[literal_prefix(template).len()..]
}

fn tail_of(bucket: &Bucket) -> &str {
    bucket
        .iter()
        .next()
        .map_or("", |placed| template_tail(&placed.candidate))
}

/// Returns true if two template tails differ only in their parameter names.
fn is_same(one: &str, other: &str) -> bool {
    match (split_template(one), split_template(other)) {
        (None, None) => true,
        (Some((one, one_next)), Some((other, other_next))) => {
            one == other && is_same(one_next, other_next)
        }
        _ => false,
    }
}

/// Returns true if the tail of a path matches the tail of a template. The result is the same as for
/// a trie that contains only this template.
pub(crate) fn fits(template: &str, path: &str) -> bool {
    let mut template = template.as_bytes();
    let mut path = path.as_bytes();
    while let [b'/', element @ ..] = template {
        let [b'/', value @ ..] = path else {
            return false;
        };
        let template_length = length(element);
        let path_length = length(value);
        match element {
            [b'{', b'*', ..] => return !value.is_empty(),
            [b'{', ..] if path_length == 0 => return false,
            [b'{', ..] => {}
            _ if element.get(..template_length) != value.get(..path_length) => return false,
            _ => {}
        }
        template = &element[template_length..];
        path = &value[path_length..];
    }
    path.is_empty()
}

/// Returns the number of bytes before the next slash. Elements are short, so a loop is twice as
/// fast as a substring search.
fn length(text: &[u8]) -> usize {
    text.iter()
        .position(|byte| *byte == b'/')
        .unwrap_or(text.len())
}

/// A trie node, with its children and the templates that end at it.
#[derive(Debug, Clone)]
pub(crate) struct Node {
    literals: TextMap<Arc<str>, Arc<Node>>,
    parameter: Option<Arc<Node>>,
    rest: Option<Bucket>,
    end: Option<Bucket>,
}

impl Default for Node {
    fn default() -> Node {
        Node {
            literals: text_map(),
            parameter: None,
            rest: None,
            end: None,
        }
    }
}

impl Node {
    /// Adds a candidate, treating this node as the root.
    fn add(&mut self, placed: Placed) {
        let tail = template_tail(&placed.candidate).to_owned();
        self.insert(&tail, placed);
    }

    /// Adds a candidate whose template continues with `tail` from this node.
    fn insert(&mut self, tail: &str, placed: Placed) {
        match split_template(tail) {
            None => bucket::insert_into(&mut self.end, placed),
            Some((Element::Rest, _)) => bucket::insert_into(&mut self.rest, placed),
            Some((Element::Parameter, next)) => {
                Arc::make_mut(self.parameter.get_or_insert_default()).insert(next, placed);
            }
            Some((Element::Literal(text), next)) => {
                let child = self.literals.entry(Arc::from(text)).or_default();
                Arc::make_mut(child).insert(next, placed);
            }
        }
    }

    /// Removes a candidate and prunes empty nodes. Returns true if this node is now empty.
    fn remove(&mut self, tail: &str, candidate: &Candidate) -> bool {
        match split_template(tail) {
            None => bucket::remove_from(&mut self.end, candidate),
            Some((Element::Rest, _)) => bucket::remove_from(&mut self.rest, candidate),
            Some((Element::Parameter, next)) => {
                if self
                    .parameter
                    .as_mut()
                    .is_some_and(|child| Arc::make_mut(child).remove(next, candidate))
                {
                    self.parameter = None;
                }
            }
            Some((Element::Literal(text), next)) => {
                if self
                    .literals
                    .get_mut(text)
                    .is_some_and(|child| Arc::make_mut(child).remove(next, candidate))
                {
                    self.literals.remove(text);
                }
            }
        }
        self.literals.is_empty()
            && self.parameter.is_none()
            && self.rest.is_none()
            && self.end.is_none()
    }

    /// Returns the bucket of the template that continues with `tail` from this node.
    fn bucket(&self, tail: &str) -> Option<&Bucket> {
        match split_template(tail) {
            None => self.end.as_ref(),
            Some((Element::Rest, _)) => self.rest.as_ref(),
            Some((Element::Parameter, next)) => self.parameter.as_ref()?.bucket(next),
            Some((Element::Literal(text), next)) => self.literals.get(text)?.bucket(next),
        }
    }

    /// Returns the same bucket as [`Node::bucket`], but mutably.
    fn bucket_mut(&mut self, tail: &str) -> Option<&mut Bucket> {
        match split_template(tail) {
            None => self.end.as_mut(),
            Some((Element::Rest, _)) => self.rest.as_mut(),
            Some((Element::Parameter, next)) => {
                Arc::make_mut(self.parameter.as_mut()?).bucket_mut(next)
            }
            Some((Element::Literal(text), next)) => {
                Arc::make_mut(self.literals.get_mut(text)?).bucket_mut(next)
            }
        }
    }

    /// Visits the candidates whose template matches `tail`, best first.
    fn walk<'t, B>(
        &'t self,
        tail: &str,
        visit: &mut impl FnMut(&'t Placed) -> ControlFlow<B>,
    ) -> ControlFlow<B> {
        let Some((element, next)) = split(tail) else {
            // Only the path `*` has a non-empty tail without a leading slash, and no template
            // matches that path.
            return if tail.is_empty() {
                visit_all(self.end.as_ref(), visit)
            } else {
                ControlFlow::Continue(())
            };
        };
        if let Some(child) = self.literals.get(element) {
            child.walk(next, visit)?;
        }
        if let Some(child) = self.parameter.as_ref().filter(|_| !element.is_empty()) {
            child.walk(next, visit)?;
        }
        visit_all(self.rest.as_ref().filter(|_| tail.len() > 1), visit)
    }
}

fn visit_all<'t, B>(
    bucket: Option<&'t Bucket>,
    visit: &mut impl FnMut(&'t Placed) -> ControlFlow<B>,
) -> ControlFlow<B> {
    bucket
        .into_iter()
        .flat_map(Bucket::iter)
        .try_for_each(visit)
}

/// Returns the names and values of the parameters of `template`. `path` must match the template.
pub(crate) fn captures<'a>(
    template: &'a str,
    path: &'a str,
) -> impl Iterator<Item = (&'a str, &'a str)> {
    let mut template = template;
    let mut path = path;
    std::iter::from_fn(move || {
        loop {
            let (text, template_next) = split(template)?;
            let (value, path_next) = split(path)?;
            let whole = &path[1..];
            template = template_next;
            path = path_next;
            let Some(name) = text
                .strip_prefix('{')
                .map(|name| name.trim_end_matches('}'))
            else {
                continue;
            };
            return Some(match name.strip_prefix('*') {
                Some(name) => (name, whole),
                None => (name, value),
            });
        }
    })
}
