//! The names that OpenAI, Anthropic, Gemini, Ollama and Bedrock's Converse use, as their SDKs declare them.
//!
//! Few rules depend on a whole path, so that a new API with the same names needs no change.

use http::{Method, Uri};
use percent_encoding::percent_decode_str;

/// The meaning of a number in a response.
#[derive(Debug, Clone, Copy)]
pub(super) enum Count {
    /// The sum of all others.
    Total,
    /// A part of one step, which the other counts may omit.
    Iteration,
    Output,
    /// The input including its cached parts.
    Prompt,
    Input,
    CacheWrite,
    CacheRead,
}

/// The number of objects that may be above a usage.
const USAGE_DEPTH_MAX: usize = 3;

fn keys(path: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> {
    path.strip_prefix(b".")
        .unwrap_or(path)
        .split(|byte| *byte == b'.')
}

/// Returns true if the caller, or the model at its request, chooses the keys below this one.
fn has_own_keys(key: &[u8]) -> bool {
    matches!(
        key,
        b"tools"
            | b"functions"
            | b"arguments"
            | b"args"
            | b"parameters"
            | b"variables"
            | b"metadata"
            | b"labels"
            | b"schema"
            | b"response_format"
            | b"responseSchema"
            | b"responseJsonSchema"
            | b"json"
    )
}

/// Returns true if a response repeats its request below this key, or has generated content there.
fn is_content(key: &[u8]) -> bool {
    has_own_keys(key)
        || is_text_key(key)
        || matches!(
            key,
            b"delta"
                | b"step"
                | b"item"
                | b"part"
                | b"content_block"
                | b"result"
                | b"parsed"
                | b"tool_choice"
                | b"generation_config"
                | b"agent_config"
                | b"environment"
        )
}

/// Returns the meaning of the number at a path, and whether it is final. No array is above the first `unlisted`
/// bytes of the path. An array has messages or steps, so a usage in it is not the response's own.
pub(super) fn count_at(path: &[u8], unlisted: usize) -> Option<(Count, bool)> {
    match path {
        b".eval_count" => return Some((Count::Output, true)),
        b".prompt_eval_count" => return Some((Count::Input, true)),
        b".metadata.total_usage.total_tokens" => return Some((Count::Total, false)),
        b".metadata.total_usage.total_input_tokens" => return Some((Count::Prompt, false)),
        b".metadata.total_usage.total_output_tokens" => return Some((Count::Output, false)),
        _ => {}
    }
    let is_usage = |key: &&[u8]| matches!(*key, b"usage" | b"usageMetadata" | b"usage_metadata");
    let mut above = keys(path)
        .take(USAGE_DEPTH_MAX + 1)
        .take_while(|key| !is_content(key));
    let mut end = 0;
    let name = above
        .by_ref()
        .inspect(|key| end += key.len() + 1)
        .find(is_usage)?;
    let count = match path.get(end..).filter(|_| end <= unlisted)? {
        b".total_tokens" | b".totalTokens" | b".totalTokenCount" | b".total_token_count" => {
            Count::Total
        }
        b".completion_tokens"
        | b".output_tokens"
        | b".outputTokens"
        | b".total_output_tokens"
        | b".candidatesTokenCount" => Count::Output,
        b".prompt_tokens" | b".total_input_tokens" | b".promptTokenCount" => Count::Prompt,
        b".input_tokens" | b".inputTokens" => Count::Input,
        b".cache_creation_input_tokens" | b".cacheWriteInputTokens" => Count::CacheWrite,
        b".cache_read_input_tokens" | b".cacheReadInputTokens" => Count::CacheRead,
        b".iterations.input_tokens"
        | b".iterations.output_tokens"
        | b".iterations.cache_creation_input_tokens"
        | b".iterations.cache_read_input_tokens" => Count::Iteration,
        _ => return None,
    };
    // Anthropic's first event has the usage of its empty message. Gemini's candidates have running counts.
    let is_running = path.starts_with(b".message.") || name != b"usage";
    Some((count, !is_running))
}

/// Returns true if a string at this path makes Gemini's running counts final.
pub(super) fn is_end(path: &[u8]) -> bool {
    path.ends_with(b".candidates.finishReason") || path.ends_with(b".promptFeedback.blockReason")
}

fn is_text_key(key: &[u8]) -> bool {
    matches!(
        key,
        b"content"
            | b"text"
            | b"input"
            | b"output"
            | b"prompt"
            | b"instructions"
            | b"system"
            | b"system_instruction"
            | b"query"
            | b"suffix"
            | b"refusal"
            | b"partial_json"
            | b"thinking"
            | b"reasoning"
            | b"reasoning_content"
            | b"output_text"
            | b"generated_text"
            | b"completion"
            | b"transcript"
    )
}

pub(super) fn is_generated_text(path: &[u8]) -> bool {
    let key = keys(path).next_back().unwrap_or_default();
    let is_repeated = matches!(
        key,
        b"input" | b"prompt" | b"instructions" | b"system" | b"system_instruction"
    );
    (is_text_key(key) && !is_repeated) || matches!(key, b"delta" | b"arguments" | b"response")
}

/// Returns true if a model reads or writes the string at this path as text, even if it looks like Base64.
pub(super) fn is_text(path: &[u8]) -> bool {
    let is_of_tool = |name: &[u8]| memchr::memmem::find(path, name).is_some();
    // A backend may read a key with escapes, or in another letter case, as one for text.
    path.contains(&b'\\')
        || keys(path)
            .next_back()
            .is_some_and(|key| is_text_key(&key.to_ascii_lowercase()))
        || keys(path).any(has_own_keys)
        || [
            &b".content.input."[..],
            b".toolUse.input.",
            b".functionResponse.response.",
        ]
        .into_iter()
        .any(is_of_tool)
}

/// Returns true if the string at this path names an image, a sound or a file.
pub(super) fn is_link_to_media(path: &[u8]) -> bool {
    let names = [
        ".image_url",
        ".image_url.url",
        ".file_id",
        ".file_url",
        ".uri",
        ".fileUri",
        ".file_uri",
    ];
    names.iter().any(|name| path.ends_with(name.as_bytes())) && !is_text(path)
}

/// Returns true if a call generates nothing, because it reads, counts, stores or cancels.
pub(crate) fn is_free(method: &Method, target: &Uri) -> bool {
    let path = target.path();
    let names = target
        .query()
        .unwrap_or_default()
        .split(['&', ';'])
        .filter_map(|pair| pair.split('=').next());
    // Frameworks and Google's APIs also accept another method in the query, as `_method` or `$httpMethod`.
    let mut names = names.map(|name| percent_decode_str(name).decode_utf8_lossy().to_lowercase());
    if names.any(|name| name.contains("method")) {
        return false;
    }
    // A backend may end a path at `;`, or at an escape other than that of Bedrock's `:`.
    let is_plain = !path.replace("%3A", "").contains([';', '%', '\\', '#']) && !path.contains("/.");
    match (method, &Vec::from_iter(path.split('/'))[..]) {
        (&Method::GET | &Method::HEAD, _) => true,
        _ if !is_plain => false,
        (&Method::DELETE, [.., store, id]) => {
            !id.is_empty()
                && !id.contains(':')
                && matches!(
                    *store,
                    "models"
                        | "files"
                        | "batches"
                        | "conversations"
                        | "items"
                        | "responses"
                        | "completions"
                        | "interactions"
                        | "cachedContents"
                )
        }
        (&Method::POST | &Method::PUT, ["", "upload", ..])
        | (
            &Method::POST,
            [.., "messages", "count_tokens"]
            | [.., "responses", "input_tokens"]
            | [.., "model", _, "count-tokens"]
            | [
                ..,
                "responses" | "batches" | "interactions" | "uploads",
                _,
                "cancel",
            ]
            | [.., "v1", "files" | "uploads"]
            | [.., "uploads", _, "parts" | "complete"],
        ) => true,
        (&Method::PATCH, [.., "cachedContents", id]) => !id.is_empty() && !id.contains(':'),
        (&Method::POST, [.., "chat", "completions", id]) => id.starts_with("chatcmpl"),
        (&Method::POST, [.., "models", call]) => call
            .split_once(':')
            .is_some_and(|(_, name)| name == "countTokens"),
        _ => false,
    }
}
