//! Applies and looks up the filters of a rule and of its backends.

use http::header::{CONTENT_LENGTH, HOST, InvalidHeaderValue, TRANSFER_ENCODING};
use http::{HeaderMap, HeaderName};
use raftgate_model::client_info::{is_spelled_like, is_told_of_senders};
use raftgate_model::header_value;
use raftgate_model::overrides::remove_where;
use raftgate_model::spec::{Cors, Filter, HeaderModifier, UrlRewrite};
pub(crate) use raftgate_table::rewrite::url_rewrite;

/// Applies every `RequestHeaderModifier`, and the hostname of a `URLRewrite`, in list order. Fails
/// if that hostname is not a valid header value.
pub(crate) fn modify_request(
    filters: &[Filter],
    headers: &mut HeaderMap,
) -> Result<(), InvalidHeaderValue> {
    for filter in filters {
        match filter {
            Filter::RequestHeaderModifier(modifier) => modify(modifier, headers),
            Filter::UrlRewrite(UrlRewrite {
                hostname: Some(hostname),
                ..
            }) => {
                headers.insert(HOST, header_value(hostname)?);
            }
            _ => {}
        }
    }
    Ok(())
}

fn request_modifiers(filters: &[Filter]) -> impl Iterator<Item = &HeaderModifier> {
    filters.iter().filter_map(|filter| match filter {
        Filter::RequestHeaderModifier(modifier) => Some(modifier),
        _ => None,
    })
}

/// Returns true if a `RequestHeaderModifier` sets, adds or removes this header in any spelling.
pub(crate) fn names_request_field(filters: &[Filter], name: &HeaderName) -> bool {
    request_modifiers(filters).any(|modifier| {
        let written = modifier.set.iter().chain(&modifier.add).map(|it| &it.name);
        let mut names = written.chain(&modifier.remove);
        names.any(|own| is_spelled_like(own, name))
    })
}

/// Removes the client's other spellings of the headers that `filters` set or remove, because a CGI
/// backend reads `X_User` as `X-User`. Call this before any filter, which may set such a spelling.
pub(crate) fn remove_other_spellings(filters: &[Filter], headers: &mut HeaderMap) {
    for modifier in request_modifiers(filters) {
        remove_where(headers, |name| {
            let is_other = |own: &HeaderName| own != name && is_spelled_like(own, name);
            let is_gateways = || {
                is_told_of_senders(name.as_str())
                    || [CONTENT_LENGTH, TRANSFER_ENCODING].contains(name)
            };
            // A filter that removes `X_User` is meant to keep `X-User`.
            let is_unusual = || {
                let mut bytes = name.as_str().bytes();
                bytes.any(|byte| !byte.is_ascii_alphanumeric() && byte != b'-')
            };
            (modifier.set.iter().any(|it| is_other(&it.name)) && !is_gateways())
                || (modifier.remove.iter().any(is_other) && is_unusual())
        });
    }
}

/// Applies every `ResponseHeaderModifier`, in list order.
pub(crate) fn modify_response(filters: &[Filter], headers: &mut HeaderMap) {
    for filter in filters {
        if let Filter::ResponseHeaderModifier(modifier) = filter {
            modify(modifier, headers);
        }
    }
}

/// Returns the CORS filter, if there is one.
pub(crate) fn cors(filters: &[Filter]) -> Option<&Cors> {
    filters.iter().find_map(|filter| match filter {
        Filter::Cors(cors) => Some(&**cors),
        _ => None,
    })
}

fn modify(modifier: &HeaderModifier, headers: &mut HeaderMap) {
    for field in &modifier.set {
        headers.insert(&field.name, field.value.clone());
    }
    for field in &modifier.add {
        headers.append(&field.name, field.value.clone());
    }
    for template in &modifier.templates {
        if let Some(Ok(value)) = template.default_value().map(header_value) {
            headers.entry(&template.name).or_insert(value);
        }
    }
    for name in &modifier.remove {
        headers.remove(name);
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use http::header::ACCEPT;

    use super::*;
    use raftgate_model::spec::HeaderValue as Field;

    #[test]
    fn sets_adds_and_removes() {
        let field = |name: &'static str, value| Field {
            name: HeaderName::from_static(name),
            value: HeaderValue::from_static(value),
        };
        let modifier = HeaderModifier {
            edits: None,
            set: vec![field("x-a", "new")],
            add: vec![field("x-b", "second")],
            templates: Box::default(),
            remove: vec![ACCEPT],
        };
        let filters = [Filter::RequestHeaderModifier(modifier)];
        let mut headers = HeaderMap::new();
        for (name, value) in [
            ("x-a", "1"),
            ("x-a", "2"),
            ("x-b", "first"),
            ("accept", "x"),
        ] {
            headers.append(name, HeaderValue::from_static(value));
        }
        modify_response(&filters, &mut headers);
        assert_eq!(
            headers.len(),
            4,
            "a request filter does not change responses"
        );
        modify_request(&filters, &mut headers).unwrap();
        let named = ["x-a", "x-b", "accept", "x-c"]
            .map(|name| names_request_field(&filters, &HeaderName::from_static(name)));
        assert_eq!(named, [true, true, true, false]);
        assert_eq!(headers.get_all("x-a").iter().collect::<Vec<_>>(), ["new"]);
        assert_eq!(
            headers.get_all("x-b").iter().collect::<Vec<_>>(),
            ["first", "second"]
        );
        assert!(!headers.contains_key(ACCEPT));
    }
}
