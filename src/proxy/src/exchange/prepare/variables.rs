//! Computes the variables of header templates and of consistent hashing.

use std::borrow::Cow;

use http::header::COOKIE;
use http::{HeaderMap, HeaderName, HeaderValue, request};
use percent_encoding::percent_decode_str;
use raftgate_base::time;
use raftgate_model::Timestamp;
use raftgate_model::query::decoded;
use raftgate_model::spec::{self, Filter, HeaderModifier, HeaderTemplate, TemplatePart, Variable};
use raftgate_table::Matched;
use raftgate_table::policy::{client_address, cookie_values};
use serde_json::Value;

use crate::connection::Downstream;
use crate::exchange::admit::Admitted;
use crate::exchange::exchange_record::ExchangeRecord;
use crate::exchange::policies::identity::CallerHeaders;
use crate::message::{edits, filter, query};

/// The maximum size of a computed header. A template could otherwise multiply a client's input.
const VALUE_BYTES_MAX: usize = 16 * 1024;

/// The reader of a computed header.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Recipient {
    Backend,
    Client,
}

/// A request before any filter has changed it.
pub(crate) struct Variables<'a> {
    pub(crate) connection: &'a Downstream,
    pub(crate) head: &'a request::Parts,
    pub(crate) admitted: &'a Admitted<'a>,
    pub(crate) matched: &'a Matched,
    pub(crate) record: &'a ExchangeRecord,
    /// The result of the policies, if they have run.
    pub(crate) caller: Option<&'a CallerHeaders>,
}

impl<'a> Variables<'a> {
    pub(crate) fn get(&self, variable: &Variable) -> Option<Cow<'a, [u8]>> {
        let head = self.head;
        let borrowed = |text: &'a str| Cow::Borrowed(text.as_bytes());
        let owned = |text: String| Cow::Owned(text.into_bytes());
        let mut callers = self.caller.into_iter().flat_map(CallerHeaders::callers);
        Some(match variable {
            Variable::Address if self.connection.is_trusted() => {
                let proxies = &self.admitted.options.trusted_proxies;
                owned(client_address(&head.headers, proxies)?.to_string())
            }
            Variable::Address => Cow::Borrowed(self.connection.forwarded_for().as_bytes()),
            Variable::Host => borrowed(self.admitted.authority.host()),
            Variable::Path => borrowed(self.admitted.path.of(&head.uri)),
            Variable::RequestId => Cow::Owned(self.record.request_id().as_bytes().to_vec()),
            Variable::UnixMillis => owned(Timestamp::of(time::wall()).0.to_string()),
            Variable::Consumer => {
                borrowed(callers.find_map(|it| it.consumer.as_ref())?.name.as_str())
            }
            Variable::Header(name) => self.header(name)?,
            Variable::Cookie(name) => Cow::Borrowed(cookie_values(&head.headers, name).next()?),
            Variable::Query(name) => {
                percent_decode_str(query::value(head.uri.query()?, name)?).into()
            }
            Variable::Capture(name) => {
                percent_decode_str(self.matched.captures().get(name)?).into()
            }
            Variable::Claim(path) => {
                match callers.find_map(|it| path.of(&it.claims.as_ref()?.0))? {
                    Value::String(text) => borrowed(text),
                    other => owned(other.to_string()),
                }
            }
        })
    }

    /// Returns a header. A header that a policy sets replaces the client's.
    fn header(&self, name: &HeaderName) -> Option<Cow<'a, [u8]>> {
        let of_policies = self.caller.and_then(|caller| {
            let mut identity = HeaderMap::new();
            caller.write(&mut identity);
            joined(&identity, name).map(Cow::into_owned)
        });
        of_policies
            .map(Cow::Owned)
            .or_else(|| joined(&self.head.headers, name))
    }

    /// Replaces each template in `filters` with its value. Copies the filters only if they have one.
    pub(crate) fn fill_templates(&self, filters: &mut Cow<'_, [Filter]>) {
        let has_templates = |filter: &Filter| {
            matches!(filter, Filter::RequestHeaderModifier(it) | Filter::ResponseHeaderModifier(it)
                if it.templates.iter().any(|template| template.default_value().is_none()))
        };
        if !filters.iter().any(has_templates) {
            return;
        }
        for filter in filters.to_mut() {
            match filter {
                Filter::RequestHeaderModifier(it) => self.fill(it, Recipient::Backend),
                Filter::ResponseHeaderModifier(it) => self.fill(it, Recipient::Client),
                _ => {}
            }
        }
    }

    /// Applies the response modifiers of the policies, the rule and the backend to a response that
    /// the gateway builds itself.
    pub(crate) fn modify_own_response(&self, of_backend: &[Filter], headers: &mut HeaderMap) {
        let matched = self.matched;
        let chain = matched.has_policies().then(|| {
            matched.policies_for(
                &self.admitted.view(self.head),
                &self.admitted.facts(self.head),
                None,
            )
        });
        let modifiers = chain.iter().flatten().rev().filter_map(|it| it.spec());
        let of_policies = modifiers.clone().map(|it| &it.filters[..]);
        for filters in of_policies.chain([&*matched.rule.rule.filters, of_backend]) {
            let mut filters = Cow::Borrowed(filters);
            self.fill_templates(&mut filters);
            filter::modify_response(&filters, headers);
        }
        for edit in modifiers
            .map(|it| &it.edits)
            .chain(matched.rule.rule.edits())
        {
            edits::apply(edit, headers);
        }
    }

    /// Returns the query after the rule's `QueryModifier`, if it has one.
    pub(crate) fn modified_query(&self) -> Option<String> {
        let modifier = self.matched.rule.rule.query_modifier()?;
        let old = self.head.uri.query().unwrap_or_default();
        Some(query::modified(old, modifier, |parameter| {
            let mut bytes = Vec::new();
            for part in &parameter.parts {
                match part {
                    TemplatePart::Text(text) => bytes.extend_from_slice(text.as_bytes()),
                    // The backend must read a `+` in the copy as it would in the original.
                    TemplatePart::Variable(Variable::Query(name)) => {
                        bytes.extend(decoded(query::value(old, name)?.as_bytes()));
                    }
                    TemplatePart::Variable(variable) => {
                        bytes.extend_from_slice(&self.get(variable)?)
                    }
                }
                (bytes.len() <= VALUE_BYTES_MAX).then_some(())?;
            }
            Some(bytes)
        }))
    }

    fn fill(&self, modifier: &mut HeaderModifier, recipient: Recipient) {
        for template in std::mem::take(&mut modifier.templates) {
            if template.default_value().is_some() {
                modifier.templates = modifier
                    .templates
                    .iter()
                    .cloned()
                    .chain([template])
                    .collect();
                continue;
            }
            let value = self.value_of(&template, recipient);
            let name = template.name;
            match (value, template.is_added) {
                (Some(value), true) => modifier.add.push(spec::HeaderValue { name, value }),
                (Some(value), false) => modifier.set.push(spec::HeaderValue { name, value }),
                (None, true) => {}
                // The backend trusts this header, so the client's own value must not arrive.
                (None, false) => modifier.remove.push(name),
            }
        }
    }

    /// Returns `None` if a variable is missing or the result is not a valid header value.
    fn value_of(&self, template: &HeaderTemplate, recipient: Recipient) -> Option<HeaderValue> {
        let mut bytes = Vec::with_capacity(64);
        for part in &template.parts {
            match part {
                TemplatePart::Text(text) => bytes.extend_from_slice(text.as_bytes()),
                // A header that a policy sets may be the backend's credential.
                TemplatePart::Variable(Variable::Header(name))
                    if recipient == Recipient::Client =>
                {
                    bytes.extend_from_slice(&joined(&self.head.headers, name)?);
                }
                TemplatePart::Variable(variable) => bytes.extend_from_slice(&self.get(variable)?),
            }
            (bytes.len() <= VALUE_BYTES_MAX).then_some(())?;
        }
        HeaderValue::from_bytes(bytes.trim_ascii()).ok()
    }
}

fn joined<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Option<Cow<'a, [u8]>> {
    let separator: &[u8] = if name == COOKIE { b"; " } else { b", " };
    let mut values = headers.get_all(name).iter();
    let mut joined = Cow::Borrowed(values.next()?.as_bytes());
    for value in values {
        joined
            .to_mut()
            .extend([separator, value.as_bytes()].concat());
    }
    Some(joined)
}
