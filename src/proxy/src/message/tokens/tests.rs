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
fn media_get_a_fixed_estimate_and_text_never_does() {
    let data = format!("data:image/png;base64,{}", "A".repeat(40_000));
    let base64 = &data[22..];
    let part = |part| json!({"messages": [{"content": [part]}]});
    for (body, thousands) in [
        (part(json!({"image_url": {"url": data}})), 1),
        (part(json!({"source": {"data": data, "type": "base64"}})), 1),
        (
            part(json!({"image": {"format": "png", "source": {"bytes": base64}}})),
            1,
        ),
        (json!({"messages": [{"Content": base64}]}), 10),
        (json!({"images": [data, data]}), 2),
        (part(json!({"source": {"data": data, "type": "text"}})), 10),
        (part(json!({"text": data})), 10),
        (json!({"tools": [{"image_url": {"url": data}}]}), 10),
        (json!({"input": [{"type": "image", "data": base64}]}), 1),
        (json!({"instances": [{"unheard_of": base64}]}), 1),
        (json!({"images": vec![base64; 100]}), 16),
        (part(json!({"image_url": {"url": "https://a.test/"}})), 1),
        (json!({"input": base64}), 10),
        (json!({"unheard_of": "word ".repeat(8_000)}), 10),
        (
            part(json!({"type": "tool_use", "input": {"data": base64}})),
            10,
        ),
        (
            part(json!({"source": {"data": base64, "other": {}, "type": "text"}})),
            10,
        ),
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
        (r#"{"stream":true,"stream_options":{"a":[]}}"#, true),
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
        "GET /any/path?a=method",
        "HEAD /v1/a;b",
        "POST /upload/v1beta/files",
        "POST /v1/uploads/u/parts",
        "POST /v1beta/interactions/i/cancel",
        "DELETE /v1/files/f",
        "PATCH /v1beta/cachedContents/c",
        "POST /v1/messages/count_tokens",
        "POST /v1/models/m:countTokens",
        "POST /v1/responses/r/cancel",
    ];
    let paid = [
        "GET /v1/responses?_method=POST",
        "GET /v1/responses?a=b&%24httpMethod=POST",
        "DELETE /generate",
        "POST /upload/../v1/responses",
        "POST /v1/responses",
        "POST /v1/messages;/messages/count_tokens",
        "POST /v1/models/m:generateContent",
    ];
    for call in free.iter().chain(&paid) {
        let (method, path) = call.split_once(' ').unwrap();
        assert_eq!(
            is_free(&method.parse().unwrap(), &path.parse().unwrap()),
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

#[test]
fn an_option_of_the_client_is_replaced_and_never_repeated() {
    for body in [
        r#"{"stream":true,"stream_options":null}"#,
        "{ \"stream_options\" : null\n, \"stream\":true}",
        r#"{"a":1,"stream_options":null,"stream":true}"#,
        r#"{"stream":true,"stream_options":{"include_usage":false}}"#,
        r#"{"stream":true,"stream_options":{"include_usage":null,"a":1}}"#,
        r#"{"stream":true,"stream_options":{"a":1,"include_usage":false}}"#,
    ] {
        for size in 1..=body.len() {
            let mut prompt = Prompt::default();
            let pieces = body.as_bytes().chunks(size);
            let sent =
                Vec::from_iter(pieces.flat_map(|piece| prompt.pass(piece.to_vec().into(), true)));
            let text = String::from_utf8(sent).unwrap();
            let sent: serde_json::Value = serde_json::from_str(&text).expect(&text);
            assert!(
                ["stream_options", "include_usage"]
                    .iter()
                    .all(|key| text.matches(key).count() <= 1),
                "{text}"
            );
            assert_eq!(
                sent["stream_options"]["include_usage"] == true,
                prompt.has_asked,
                "{text}"
            );
            assert!(
                prompt.has_asked || (size < body.len() && text == body),
                "{text}"
            );
        }
    }
}

#[test]
fn a_usage_counts_at_any_small_depth_but_not_in_content() {
    let usage = json!({"usage": {"total_tokens": 7}});
    for (body, counts) in [
        (json!({"interaction": usage}), true),
        (json!({"a": {"b": {"c": usage}}}), true),
        (json!({"a": {"b": {"c": {"d": usage}}}}), false),
        (json!({"unheard_of": [usage]}), false),
        (json!({"response": {"metadata": usage}}), false),
        (json!({"step": {"arguments": usage}}), false),
        (json!({"content_block": {"input": usage}}), false),
        (json!({"a.usage": {"total_tokens": 7}}), false),
    ] {
        let expected = if counts {
            Amount(7, 0)
        } else {
            Amount(100, 100)
        };
        assert_eq!(amount(&[body.to_string().as_bytes()]), expected, "{body}");
    }
}

#[test]
fn leaving_after_the_usage_of_one_step_saves_nothing() {
    let step = br#"data: {"usage":{"total_tokens":7}}"#;
    let text = format!("data: {}", json!({"delta": {"text": "a".repeat(400_000)}}));
    assert_eq!(amount(&[step, text.as_bytes()]), Amount(100_007, 100_000));
    assert_eq!(amount(&[step, text.as_bytes(), step]), Amount(7, 0));
}

#[test]
fn a_body_is_recognised_by_its_bytes() {
    let json = r#"{"usage":{"total_tokens":7},"text":"a"}"#;
    assert_eq!(
        amount(&[b"\xEF\xBB", b"\xBF\n ", json.as_bytes()]),
        Amount(7, 0)
    );
    assert_eq!(
        amount(&[b"ID3", json.repeat(10_000).as_bytes()]),
        Amount(1_100, 1_100)
    );
    let image = json!({"data": [{"b64_json": "A".repeat(1_000_000)}]}).to_string();
    assert_eq!(amount(&[image.as_bytes()]), Amount(1_100, 1_100));
    let form = prompt(&format!("--boundary\r\n{}", json.repeat(10_000)));
    assert_eq!(TokenScanner::default().amount(&form), Amount(1_000, 1_000));
}

#[test]
fn no_encoding_makes_a_prompt_cheap() {
    let estimate = |prompt: &Prompt| TokenScanner::default().amount(prompt).0 / 1000;
    let escaped = format!(r#"{{"cont\u0065nt":"{}"}}"#, "A".repeat(40_000));
    assert_eq!(estimate(&prompt(&escaped)), 10);
    let mut wide = Prompt::default();
    wide.pass(
        [b"\xff\xfe{\0".as_slice(), &b"a\0".repeat(20_000)]
            .concat()
            .into(),
        false,
    );
    assert_eq!(estimate(&wide), 10);
    let mut compressed = prompt(&"\x1f".repeat(10_000));
    compressed.is_compressed = true;
    assert_eq!(estimate(&compressed), 10);
}

#[test]
fn no_input_is_counted_twice() {
    let start = json!({"message": {"usage": {"input_tokens": 8834}}}).to_string();
    let end = json!({"usage": {"input_tokens": 18, "cache_read_input_tokens": 8831, "output_tokens": 426}});
    assert_eq!(
        amount(&[start.as_bytes(), end.to_string().as_bytes()]),
        Amount(9_275, 0)
    );
    assert_eq!(
        amount(&[br#"{"usageMetadata":{"totalTokenCount":5000}}"#]),
        Amount(5_001, 1)
    );
}
