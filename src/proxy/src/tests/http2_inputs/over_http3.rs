//! Sends the malformed requests of HTTP/2 over HTTP/3, and expects the same verdicts.

use std::io::Write as _;
use std::process::{Command, Stdio};

use itertools::Itertools as _;

use super::*;
use crate::connection::http2::hpack::number;
use crate::connection::http3::frames::{self, Code};
use crate::tests::http2::block_on;
use crate::tests::http3::{self, client};

/// Converts frames whose header blocks have only plain literals.
fn converted(mut bytes: &[u8]) -> Vec<u8> {
    let (mut converted, mut block) = (Vec::new(), Vec::new());
    while let Some((start, rest)) = bytes.split_first_chunk::<9>() {
        let length = u32::from_be_bytes([0, start[0], start[1], start[2]]) as usize;
        let payload;
        (payload, bytes) = rest.split_at(length);
        if start[3] == DATA {
            converted.extend(client::frame(frames::DATA, payload));
            continue;
        }
        block.extend_from_slice(payload);
        if start[4] & END_HEADERS != 0 {
            converted.extend(client::headers(&literals(&std::mem::take(&mut block))));
        }
    }
    converted
}

fn literals(mut block: &[u8]) -> Fields<'_> {
    let mut fields = Vec::new();
    while block.split_off_first().is_some() {
        let [name, value] = [(); 2].map(|()| {
            let length = number(&mut block, 7).unwrap();
            str::from_utf8(block.split_off(..length).unwrap()).unwrap()
        });
        fields.push((name, value));
    }
    fields
}

fn cases() -> Vec<Case> {
    let all = header_cases::heads().into_iter().chain(bodies());
    let all = all.map(|(name, bytes, outcome)| {
        let expected = match (name, outcome) {
            // HTTP/3 has no flag for the end of a stream, and forbids the frames that follow trailers (RFC 9114 §4.1).
            ("HEADERS in the middle without END_STREAM", _) => GoAway(Code::FrameUnexpected as u32),
            // `:protocol` is malformed, because extended CONNECT is not offered (RFC 9114 §4.3).
            ("CONNECT to a WebSocket with a length", _) | (_, Reset(_)) => {
                Reset(Code::MessageError as u32)
            }
            _ => outcome,
        };
        (name, converted(&bytes), expected)
    });
    all.collect()
}

/// Checks the outcomes of all cases, and that the backend has received only the valid requests.
fn check(outcomes: impl FnOnce(&Gateway, &[Case]) -> Vec<String>) {
    let backend = Backend::responding(OK);
    let (gateway, cases) = (http3::gateway(&backend), cases());
    let results = cases.iter().zip_eq(outcomes(&gateway, &cases));
    let wrong = results.filter(|((.., expected), found)| format!("{expected:?}") != *found);
    let wrong =
        wrong.map(|((name, _, expected), found)| format!("{name}: {found}, not {expected:?}"));
    assert_eq!(Vec::from_iter(wrong), [""; 0]);
    let received = whole(&backend);
    assert_eq!(
        received.len(),
        cases.iter().filter(|it| it.2 == Status(200)).count()
    );
    assert!(
        received
            .iter()
            .all(|it| it.contains(" /case HTTP/1.1\r\n") && it.matches("HTTP/1.1").count() == 1)
    );
}

#[test]
fn requests_get_the_same_verdicts() {
    check(|gateway, cases| {
        let send = |(_, bytes, _): &Case| {
            block_on(async {
                client::Client::connect(gateway.address)
                    .await
                    .send(bytes)
                    .await
            })
        };
        cases
            .iter()
            .map(|case| format!("{:?}", send(case)))
            .collect()
    });
}

#[test]
#[ignore = "needs aioquic"]
fn requests_from_aioquic_get_the_same_verdicts() {
    check(|gateway, cases| {
        let mut child = Command::new("python3")
            .env(
                "PYTHONPATH",
                raftgate_testing::in_repository("target/aioquic"),
            )
            .arg(raftgate_testing::in_repository(
                "tests/scenarios/http3/support/verdicts.py",
            ))
            .args([
                gateway.address.ip().to_string(),
                gateway.address.port().to_string(),
            ])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let streams = Vec::from_iter(cases.iter().map(|(_, bytes, _)| bytes));
        child
            .stdin
            .take()
            .unwrap()
            .write_all(&serde_json::to_vec(&streams).unwrap())
            .unwrap();
        let output = String::from_utf8(child.wait_with_output().unwrap().stdout).unwrap();
        output.lines().map(str::to_owned).collect()
    });
}
