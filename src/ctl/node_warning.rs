//! Warnings of a node name a position in the request, which the user never wrote. Commands reword them.

use serde_json::Value;

use super::client::CallError;

/// `Route "a": /operations/3/spec/rules/0: message`, or the same without the pointer.
pub(super) struct NodeWarning<'a> {
    pub(super) resource: &'a str,
    /// The resource's index in the request, and the rest: `spec/rules/0`.
    pub(super) pointer: Option<(usize, &'a str)>,
    pub(super) message: &'a str,
}

impl NodeWarning<'_> {
    /// `None`: it is about no resource.
    pub(super) fn read(text: &str) -> Option<NodeWarning<'_>> {
        let (resource, rest) = text
            .split_once(": ")
            .filter(|(resource, _)| resource.ends_with('"'))?;
        let pointed = || {
            let (pointer, message) = rest
                .strip_prefix("/operations/")
                .or(rest.strip_prefix("/items/"))?
                .split_once(": ")?;
            let (index, field) = pointer.split_once('/')?;
            Some(NodeWarning {
                resource,
                pointer: Some((index.parse().ok()?, field)),
                message,
            })
        };
        pointed().or(Some(NodeWarning {
            resource,
            pointer: None,
            message: rest,
        }))
    }
}

/// `response` with each of its warnings passed through `reword`.
pub(super) fn reworded(mut response: Value, reword: impl Fn(&str) -> String) -> Value {
    for warning in response
        .get_mut("warnings")
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten()
    {
        if let Value::String(text) = warning {
            *text = reword(text);
        }
    }
    response
}

/// The outcome of a write with flags in place of pointers. `flags` has a part of each pointer, or of a warning without one, and its flag.
pub(super) fn in_flags(
    outcome: Result<Value, CallError>,
    flags: &[(&str, &str)],
) -> Result<Value, CallError> {
    let flag_of = |pointer: &str| {
        flags
            .iter()
            .find(|(part, _)| pointer.contains(part))
            .map(|(_, flag)| *flag)
    };
    let reword = |text: &str| {
        let NodeWarning {
            resource,
            pointer,
            message,
        } = NodeWarning::read(text)?;
        let of_spec = || {
            message
                .split_once(": ")
                .filter(|_| message.starts_with('/'))
        };
        let (field, message) = pointer
            .map(|(_, field)| (field, message))
            .or_else(of_spec)
            .unwrap_or((message, message));
        Some(format!("{resource}: {}: {message}", flag_of(field)?))
    };
    match outcome {
        Ok(response) => Ok(reworded(response, |text| {
            reword(text).unwrap_or_else(|| text.to_owned())
        })),
        Err(CallError::Refused(mut problem)) => {
            for (pointer, _) in &mut problem.errors {
                if let Some(flag) = flag_of(pointer) {
                    flag.clone_into(pointer);
                }
            }
            Err(CallError::Refused(problem))
        }
        Err(error) => Err(error),
    }
}
