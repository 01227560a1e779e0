//! Rewrites a node's warnings, which refer to positions in a request that the user never sees.

use raftgate_api::WriteResult;

use crate::client::CallError;

/// A parsed warning of the form `Route "a": /operations/3/spec/rules/0: message`. The pointer is
/// optional.
pub(crate) struct NodeWarning<'a> {
    pub(crate) resource: &'a str,
    /// The resource's index in the request, and the rest of the pointer, such as `spec/rules/0`.
    pub(crate) pointer: Option<(usize, &'a str)>,
    pub(crate) message: &'a str,
}

impl NodeWarning<'_> {
    /// Parses a warning. Returns `None` if it does not refer to a resource.
    pub(crate) fn read(text: &str) -> Option<NodeWarning<'_>> {
        let (resource, rest) = text
            .split_once(": ")
            .filter(|(resource, _)| resource.ends_with('"'))?;
        let with_pointer = || {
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
        with_pointer().or(Some(NodeWarning {
            resource,
            pointer: None,
            message: rest,
        }))
    }
}

/// Returns `response` with each warning passed through `reword`.
pub(crate) fn reworded(mut response: WriteResult, reword: impl Fn(&str) -> String) -> WriteResult {
    let texts = response
        .findings
        .iter_mut()
        .map(|finding| &mut finding.text);
    for warning in texts
        .chain(&mut response.warnings)
        .chain(&mut response.risks)
    {
        *warning = reword(warning);
    }
    response
}

/// Replaces the JSON pointers in a write's errors and warnings with command-line flags.
///
/// Each entry in `flags` maps a substring to a flag. The substring is matched against the pointer,
/// or against the warning text if there is no pointer.
pub(crate) fn in_flags(
    outcome: Result<WriteResult, CallError>,
    flags: &[(&str, &str)],
) -> Result<WriteResult, CallError> {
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
        let split_spec_pointer = || {
            message
                .split_once(": ")
                .filter(|_| message.starts_with('/'))
        };
        let (field, message) = pointer
            .map(|(_, field)| (field, message))
            .or_else(split_spec_pointer)
            .unwrap_or((message, message));
        Some(format!("{resource}: {}: {message}", flag_of(field)?))
    };
    match outcome {
        Ok(response) => Ok(reworded(response, |text| {
            reword(text).unwrap_or_else(|| text.to_owned())
        })),
        Err(CallError::Refused(mut problem)) => {
            for error in &mut problem.errors {
                if let Some(flag) = flag_of(&error.path) {
                    flag.clone_into(&mut error.path);
                }
            }
            Err(CallError::Refused(problem))
        }
        Err(error) => Err(error),
    }
}
