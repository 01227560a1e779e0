//! Finds a parameter in a query or a form, and applies the filter `QueryModifier`.

use std::borrow::Cow;

use itertools::Itertools as _;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use raftgate_model::query::{self, decoded, name_and_value};
use raftgate_model::spec::{Parameter, QueryModifier};
use raftgate_table::policy::parameter_value;

const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// Returns each parameter as it was sent. An empty query has none.
fn parameters(query: &str) -> impl Iterator<Item = &str> {
    query::parameters(query).filter(|_| !query.is_empty())
}

/// Returns the encoded value of the first parameter with this name.
pub(crate) fn value<'a>(query: &'a str, name: &str) -> Option<&'a str> {
    parameters(query).find_map(|parameter| parameter_value(parameter, name))
}

/// Returns the new query. A parameter for which `value_of` has no value is omitted. The parameters
/// that the modifier does not name keep their bytes and their order.
pub(crate) fn modified(
    query: &str,
    modifier: &QueryModifier,
    value_of: impl Fn(&Parameter) -> Option<Vec<u8>>,
) -> String {
    let written = |parameter: &Parameter| {
        let value = value_of(parameter)?;
        let [name, value] =
            [parameter.name.as_bytes(), &value].map(|it| percent_encode(it, RESERVED));
        Some(Cow::Owned(format!("{name}={value}")))
    };
    let mut unset: Vec<&Parameter> = modifier.set.iter().collect();
    let mut parameters = Vec::new();
    for parameter in self::parameters(query) {
        let name = decoded(name_and_value(parameter).0.as_bytes());
        let is_named = |own: &String| own.as_bytes() == name;
        if let Some(index) = unset.iter().position(|it| is_named(&it.name)) {
            parameters.extend(written(unset.remove(index)));
        } else if !modifier
            .set
            .iter()
            .map(|it| &it.name)
            .chain(&modifier.remove)
            .any(is_named)
        {
            parameters.push(Cow::Borrowed(parameter));
        }
    }
    parameters.extend(unset.into_iter().chain(&modifier.add).filter_map(written));
    parameters.iter().join("&")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_named_parameters_change() {
        let parameter = |name: &str| Parameter {
            name: name.to_owned(),
            parts: Vec::new(),
        };
        let modifier = QueryModifier {
            set: vec![parameter("s"), parameter("missing")],
            add: vec![parameter("a")],
            remove: vec!["r r".to_owned()],
        };
        let value_of = |it: &Parameter| (it.name != "missing").then(|| b"x&y=+".to_vec());
        for (query, expected) in [
            ("", "s=V&a=V"),
            ("z=%7e+&&b&a=1", "z=%7e+&&b&a=1&s=V&a=V"),
            ("b&%73=1&c&s&missing=forged&r+r=1&r%20r", "b&s=V&c&a=V"),
        ] {
            assert_eq!(
                modified(query, &modifier, value_of),
                expected.replace('V', "x%26y%3D%2B")
            );
        }
    }
}
