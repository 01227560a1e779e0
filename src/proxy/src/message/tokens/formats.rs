//! The formats of OpenAI, Anthropic, Gemini, Ollama and Bedrock's Converse, as the types of their SDKs declare them.

use http::Method;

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

/// Returns the meaning of the number at a path, and whether it is final.
pub(super) fn count_at(path: &[u8]) -> Option<(Count, bool)> {
    // Anthropic's first event has the usage of its empty message.
    let early = path.strip_prefix(b".message");
    let count = match early.or(path.strip_prefix(b".response")).unwrap_or(path) {
        b".usage.total_tokens" | b".usage.totalTokens" => Count::Total,
        b".usageMetadata.totalTokenCount" => return Some((Count::Total, false)),
        b".usageMetadata.promptTokenCount" => return Some((Count::Input, false)),
        b".usageMetadata.candidatesTokenCount" => return Some((Count::Output, false)),
        b".usage.completion_tokens"
        | b".usage.output_tokens"
        | b".usage.outputTokens"
        | b".eval_count" => Count::Output,
        b".usage.prompt_tokens" => Count::Prompt,
        b".usage.input_tokens" | b".usage.inputTokens" | b".prompt_eval_count" => Count::Input,
        b".usage.cache_creation_input_tokens" | b".usage.cacheWriteInputTokens" => {
            Count::CacheWrite
        }
        b".usage.cache_read_input_tokens" | b".usage.cacheReadInputTokens" => Count::CacheRead,
        b".usage.iterations.input_tokens"
        | b".usage.iterations.output_tokens"
        | b".usage.iterations.cache_creation_input_tokens"
        | b".usage.iterations.cache_read_input_tokens" => Count::Iteration,
        _ => return None,
    };
    Some((count, early.is_none()))
}

/// Returns true if a string at this path makes Gemini's running counts final.
pub(super) fn is_end(path: &[u8]) -> bool {
    matches!(
        path,
        b".candidates.finishReason" | b".promptFeedback.blockReason"
    )
}

pub(super) fn is_generated_text(path: &[u8]) -> bool {
    matches!(
        path.rsplit(|byte| *byte == b'.').next().unwrap_or_default(),
        b"content"
            | b"text"
            | b"delta"
            | b"refusal"
            | b"arguments"
            | b"partial_json"
            | b"thinking"
            | b"reasoning"
            | b"reasoning_content"
            | b"response"
    )
}

/// Returns the rest of a path within a message's part, or within one of a tool's result.
pub(super) fn in_part(path: &[u8]) -> Option<&[u8]> {
    let parts = [
        ".messages.content.toolResult.content",
        ".messages.content.content",
        ".messages.content",
        ".input.content",
        ".input.output",
        ".contents.parts",
    ];
    parts
        .iter()
        .find_map(|start| path.strip_prefix(start.as_bytes()))
}

/// Returns true if the string at this path of a request is an image, a sound or a file.
pub(super) fn is_media(path: &[u8]) -> bool {
    matches!(path, b".images" | b".messages.images")
        || matches!(
            in_part(path).unwrap_or_default(),
            b".image_url"
                | b".image_url.url"
                | b".input_audio.data"
                | b".file_data"
                | b".file.file_data"
                | b".source.data"
                | b".inlineData.data"
                | b".inline_data.data"
                | b".image.source.bytes"
                | b".video.source.bytes"
                | b".document.source.bytes"
        )
}

/// Returns true if a call generates nothing, because it reads, counts, stores or cancels.
pub(crate) fn is_free(method: &Method, path: &str) -> bool {
    // A backend may end a path at `;`, or at an escape other than that of Bedrock's `:`.
    let is_plain = !path.replace("%3A", "").contains([';', '%', '\\', '#']) && !path.contains("/.");
    let segments = Vec::from_iter(path.split('/'));
    is_plain
        && match (method, &segments[..]) {
            (&Method::GET | &Method::HEAD | &Method::DELETE, [parents @ .., last]) => {
                let stores =
                    |name: &&str| matches!(*name, "models" | "files" | "batches" | "conversations");
                parents
                    .iter()
                    .any(|name| stores(name) || matches!(*name, "responses" | "completions"))
                    && !last.is_empty()
                    && !last.contains(':')
                    || stores(last)
            }
            (
                &Method::POST,
                [.., "messages", "count_tokens"]
                | [.., "responses", "input_tokens"]
                | [.., "model", _, "count-tokens"]
                | [.., "responses" | "batches", _, "cancel"]
                | [.., "v1", "files"],
            ) => true,
            (&Method::POST, [.., "chat", "completions", id]) => id.starts_with("chatcmpl"),
            (&Method::POST, [.., "models", call]) => call
                .split_once(':')
                .is_some_and(|(_, name)| name == "countTokens"),
            _ => false,
        }
}
