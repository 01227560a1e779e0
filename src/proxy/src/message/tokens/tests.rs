use raftgate_model::usage::Amount;
use serde_json::json;

use super::*;

fn amount(parts: &[&[u8]]) -> Amount {
    let mut scanner = TokenScanner::default();
    parts.iter().for_each(|part| scanner.scan(part));
    scanner.amount(&prompt(&" ".repeat(400)))
}

#[test]
fn the_usage_is_found_in_any_parts_and_next_to_any_text() {
    let mut random = fastrand::Rng::with_seed(1);
    for _ in 0..20 {
        let words = [
            "usage",
            r#""usage":{"total_tokens":999}"#,
            "\"",
            "\\",
            "}",
            "{",
            "\n\ndata: ",
            "é",
        ];
        let text = String::from_iter((0..8).map(|_| random.choice(words).unwrap()));
        let content = json!([{"text": text, "input": {"usage": {"output_tokens": 999}}}]);
        let usage = json!({"prompt_tokens": 11, "completion_tokens": 7, "total_tokens": 18,
            "prompt_tokens_details": {"cached_tokens": 4}});
        let start = json!({"message": {"usage": {"input_tokens": 8, "cache_read_input_tokens": 3,
            "output_tokens": 1}}});
        for body in [
            format!("{:#}", json!({"content": content, "usage": usage})),
            format!(
                ": \"\r\n\r\ndata: {}\r\n\r\ndata: {}\r\n\r\ndata: [DONE]",
                json!({"choices": content, "usage": null}),
                json!({"usage": usage})
            ),
            format!(
                "data: {}\n\n",
                json!({"response": {"output": content, "usage": usage}})
            ),
            format!(
                "event: a\ndata: {start}\n\ndata: {}\n\ndata: {}\n\n",
                json!({"delta": {"text": text}}),
                json!({"usage": {"output_tokens": 7}})
            ),
        ] {
            for (first, rest) in (0..body.len()).map(|index| body.as_bytes().split_at(index)) {
                assert_eq!(amount(&[first, rest]), Amount(18, 0), "{body}");
                assert!(amount(&[first]).0 > 0);
            }
        }
    }
}

#[test]
fn a_missing_or_malformed_usage_is_estimated() {
    for (body, expected) in [
        (
            r#"data: {"id":"long","choices":[{"delta":{"content":"12345678"}}]}"#,
            Amount(102, 102),
        ),
        (
            r#"{"message":{"usage":{"input_tokens":50}}} {"delta":{"text":"1234"#,
            Amount(51, 1),
        ),
        (r#"{"usage":{"total_tokens":-5}}}}"#, Amount(100, 100)),
        (
            r#"{"usage":{"input_tokens":99999999999999999999999,"output_tokens":1}}"#,
            Amount(u64::MAX, 0),
        ),
    ] {
        assert_eq!(amount(&[body.as_bytes()]), expected, "{body}");
    }
}

fn prompt(body: &str) -> Prompt {
    let mut prompt = Prompt::default();
    prompt.pass(body.to_owned().into(), false);
    prompt
}

#[test]
fn each_format_is_exact() {
    for body in [ r#"{"usage":{"prompt_tokens":4000,"completion_tokens":100,"cache_read_input_tokens":3000}}"#,
r#"{"usage":{"prompt_tokens":4000,"completion_tokens":100,"total_tokens":4100,"cache_read_input_tokens":3000}}"#,
r#"[{"usageMetadata":{"totalTokenCount":9}},{"candidates":[{"finishReason":"STOP"}],"usageMetadata":{"promptTokenCount":9,"totalTokenCount":4100}}]"#,
r#"{"response":"a","done":false} {"done":true,"prompt_eval_count":4000,"eval_count":100}"#,
r#"{"usage":{"inputTokens":4000,"outputTokens":100,"totalTokens":4100}}"#,
&r#"{"usage":{"input_tokens":90,"output_tokens":10,"iterations":[{"input_tokens":3000,"output_tokens":1000},{"input_tokens":90,"output_tokens":10}]}}"#.repeat(2),
] {
assert_eq!(amount(&[body.as_bytes()]), Amount(4100, 0), "{body}");
}
}

#[test]
fn the_binary_parts_of_bedrocks_stream_are_skipped() {
    let mut scanner = TokenScanner::of(b"application/vnd.amazon.eventstream");
    for payload in [
        &json!({"delta": {"text": "a".repeat(300)}}).to_string(),
        r#"{"usage":{"totalTokens":7}}"#,
    ] {
        let lengths = [payload.len() as u32 + 18, 2].map(u32::to_be_bytes);
        [
            lengths.as_flattened(),
            b"{{{{{\"",
            payload.as_bytes(),
            b"{{{{",
        ]
        .concat()
        .chunks(5)
        .for_each(|piece| scanner.scan(piece));
    }
    assert_eq!(scanner.amount(&prompt("")), Amount(7, 0));
}

#[test]
fn only_known_media_get_a_fixed_estimate() {
    let data = format!("data:image/png;base64,{}", "A".repeat(40_000));
    let part = |part| json!({"messages": [{"content": [part]}]});
    for (body, thousands) in [
        (part(json!({"image_url": {"url": data}})), 1),
        (part(json!({"source": {"data": data, "type": "base64"}})), 1),
        (json!({"images": [data, data]}), 2),
        (part(json!({"source": {"data": data, "type": "text"}})), 10),
        (part(json!({"text": data})), 10),
        (part(json!({"image_url.url": data})), 10),
        (json!({"tools": [{"image_url": {"url": data}}]}), 10),
        (json!({"background": true}), 4),
        (json!({"background": true, "max_output_tokens": 2000}), 2),
    ] {
        let body = body.to_string();
        assert_eq!(
            TokenScanner::default().amount(&prompt(&body)).0 / 1000,
            thousands,
            "{body:.80}"
        );
    }
}

#[test]
fn a_stream_is_asked_for_its_usage_unless_its_client_has() {
    for (body, is_asked) in [
        (r#"{"stream":true,"a":"}"} "#, true),
        (r#"{"stream_options":{},"stream":true}"#, true),
        (
            r#"{"stream":true,"stream_options":{"include_usage":false}}"#,
            true,
        ),
        (
            r#"{"stream":true,"stream_options":{"include_usage":true}}"#,
            false,
        ),
        (r#"{"stream":false,"a":{"stream":true}}"#, false),
    ] {
        for size in 1..=body.len() {
            let mut prompt = Prompt::default();
            let sent = Vec::from_iter(
                body.as_bytes()
                    .chunks(size)
                    .flat_map(|piece| prompt.pass(piece.to_vec().into(), true)),
            );
            assert_eq!(
                sent.len(),
                body.len() + usize::from(is_asked) * ADDED_BYTES,
                "{body}"
            );
            let sent: serde_json::Value = serde_json::from_slice(&sent).unwrap();
            assert_eq!(
                sent["stream_options"]["include_usage"] == true,
                sent["stream"] == true,
                "{sent}"
            );
        }
    }
}

#[test]
fn only_calls_that_generate_nothing_are_free() {
    let free = [
        "GET /v1/responses/r",
        "GET /v1/models",
        "POST /v1/messages/count_tokens",
        "POST /v1/models/m:countTokens",
        "POST /v1/responses/r/cancel",
    ];
    let paid = [
        "GET /v1/responses",
        "GET /generate",
        "POST /v1/responses",
        "POST /v1/messages;/messages/count_tokens",
        "POST /v1/models/m:generateContent",
    ];
    for call in free.iter().chain(&paid) {
        let (method, path) = call.split_once(' ').unwrap();
        assert_eq!(
            is_free(&method.parse().unwrap(), path),
            free.contains(call),
            "{call}"
        );
    }
}

#[test]
fn the_added_event_is_hidden_with_all_its_lines() {
    for (choices, is_hidden) in [
        (json!([]), true),
        (json!([{"delta": {}}]), true),
        (json!([{"delta": {"content": "a"}}]), false),
    ] {
        let event = format!(
            "id: 1\r\ndata: {}\r\n\r\n",
            json!({"choices": choices, "usage": {"total_tokens": 1}})
        );
        let mut stream = format!("data: a\n\n{event}data: [").into_bytes();
        assert_eq!(hide_added_event(&mut stream), 9 + event.len());
        let shown = if is_hidden {
            ":".repeat(event.len() - 1) + "\n"
        } else {
            event
        };
        assert_eq!(
            String::from_utf8(stream).unwrap(),
            format!("data: a\n\n{shown}data: [")
        );
    }
}
