//! Tests that feed header blocks to the inspector in reads of different sizes.

use raftgate_base::time;

use super::*;

const BASE: &[u8] = &[0x82, 0x86, 0x84];
const FRAGMENT: &[u8] = &[0x04, 4, b'/', b'a', b'#', b'b'];

fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&length[1..], &[kind, flags, 0x80, 0, 0, stream], payload].concat()
}

/// Returns the malformed streams, the reasons for size rejections, and whether the inspector lost
/// sync with the input. Asserts that the result does not depend on how the input is split.
fn inspect(frames: &[Vec<u8>]) -> (Vec<u32>, Vec<&'static str>, bool) {
    let input = [PREFACE, &frames.concat()[..]].concat();
    let now = time::now();
    let verdicts = [1, 2, 3, 7, 10, 64, input.len()].map(|size| {
        let findings = Rc::new(Findings::default());
        let mut blocks = Blocks::new(1989, 1000, Rc::clone(&findings), now);
        let mut refused = Vec::new();
        input.chunks(size).for_each(|part| {
            blocks.follow(part, now, |flaw| refused.push(flaw.reason));
        });
        (
            findings
                .notes
                .take()
                .iter()
                .map(|note| note.stream)
                .collect(),
            refused,
            blocks.are_lost(),
        )
    });
    assert!(
        verdicts.windows(2).all(|pair| pair[0] == pair[1]),
        "{verdicts:?}"
    );
    verdicts[0].clone()
}

#[test]
fn malformed_streams_are_found_wherever_the_input_is_split() {
    let settings = frame(4, 0, 0, &[]);
    let data = frame(0, 0, 3, &frame(HEADERS, END_HEADERS, 7, FRAGMENT));
    let padded = [&[2, 0, 0, 0, 0, 9][..], FRAGMENT, &[0, 0]].concat();
    let found = inspect(&[
        settings,
        frame(HEADERS, END_HEADERS, 1, BASE),
        frame(HEADERS, END_HEADERS, 3, FRAGMENT),
        data,
        // Valid trailers, then trailers with a pseudo-header.
        frame(HEADERS, END_HEADERS | 1, 1, &[0, 1, b'x', 1, b'y']),
        frame(HEADERS, END_HEADERS | 1, 1, &[0x84]),
        // A block in several fragments (one empty), then a block with padding and priority.
        frame(HEADERS, 0, 5, &FRAGMENT[..3]),
        frame(CONTINUATION, 0, 5, &[]),
        frame(CONTINUATION, END_HEADERS, 5, &FRAGMENT[3..]),
        frame(HEADERS, END_HEADERS | PADDED | PRIORITY, 7, &padded),
        frame(HEADERS, 0, 9, &FRAGMENT[..3]),
        frame(CONTINUATION, 0, 9, &FRAGMENT[3..]),
        frame(CONTINUATION, END_HEADERS, 9, &[]),
    ]);
    assert_eq!(found, (vec![3, 1, 5, 7, 9], vec![], false));
}

/// Returns the bytes that h2 receives if `input` is read `size` bytes at a time.
fn filter(input: &[u8], size: usize) -> (Vec<u8>, Rc<Findings>) {
    let findings = Rc::new(Findings::default());
    let now = time::now();
    let mut blocks = Blocks::new(2000, 1000, Rc::clone(&findings), now);
    let mut reads = input.chunks(size);
    let mut passed = Vec::new();
    let mut space = vec![0; size];
    loop {
        let mut buffer = ReadBuf::new(&mut space);
        if !blocks.flush(&mut buffer) {
            let Some(read) = reads
                .next()
                .filter(|_| !blocks.are_lost() && !blocks.are_ending())
            else {
                break;
            };
            buffer.put_slice(read);
            blocks.filter(&mut buffer, 0, now, |_| {});
        }
        passed.extend_from_slice(buffer.filled());
    }
    (passed, findings)
}

/// Builds six requests for `target`: plain, Huffman-coded and indexed, from the dynamic table,
/// padded, with a CONTINUATION frame, and from the table again.
fn requests_for(target: &[u8]) -> Vec<u8> {
    let coded = crate::connection::huffman::encode(target);
    let plain = [&[0x04, target.len() as u8], target].concat();
    let frames = [
        frame(HEADERS, END_HEADERS, 1, &plain),
        frame(
            HEADERS,
            END_HEADERS,
            3,
            &[&[0x82, 0x44, 0x80 | coded.len() as u8], &coded[..], &[0x86]].concat(),
        ),
        frame(DATA, 0, 3, b"<body>"),
        frame(HEADERS, END_HEADERS, 5, &[0xbe]),
        frame(
            HEADERS,
            END_HEADERS | PADDED | PRIORITY,
            7,
            &[&[2, 0, 0, 0, 0, 9], &plain[..], &[0, 0]].concat(),
        ),
        frame(
            HEADERS,
            0,
            9,
            &[&plain[..], b"\x40\x01x\x01<\x00\x01y\x02<"].concat(),
        ),
        frame(CONTINUATION, END_HEADERS, 9, b">"),
        frame(HEADERS, END_HEADERS, 11, &[0xbf]),
    ];
    [PREFACE, &frames.concat()].concat()
}

#[test]
fn raw_targets_are_patched_wherever_the_input_is_split() {
    let input = requests_for(b"/<a>`?\"b\"`");
    for size in 1..=input.len() {
        let (passed, findings) = filter(&input, size);
        assert_eq!(passed, requests_for(b"/{a#{?!b!`"), "{size}");
        // h2 refuses stream 1.
        for stream in [3, 5, 7, 9, 11] {
            assert_eq!(
                findings.take_target(stream).unwrap().as_str(),
                "/%3Ca%3E%60?%22b%22`",
                "{size} {stream}"
            );
        }
        assert!(findings.targets.borrow().is_empty() && findings.notes.borrow().is_empty());
    }
    for unchanged in [&b"/a?b"[..], b"/> a", b">"].map(requests_for) {
        assert_eq!(filter(&unchanged, 7).0, unchanged);
    }
}

#[test]
fn patches_of_damaged_input_do_not_depend_on_how_it_is_split() {
    let mut random = fastrand::Rng::with_seed(1);
    for _ in 0..3000 {
        let mut input = requests_for(b"/<a>`?\"b\"`");
        for _ in 0..random.usize(1..4) {
            let index = random.usize(PREFACE.len()..input.len());
            input[index] ^= 1 << random.u8(..8);
        }
        assert_eq!(
            filter(&input, random.usize(1..40)).0,
            filter(&input, input.len()).0,
            "{input:?}"
        );
    }
}

#[test]
fn oversized_blocks_are_found() {
    // This field occupies 32 + 1 + 900 bytes in the dynamic table.
    let large = [&[0x40, 1, b'x', 0x7f, 0x85, 6][..], &[b'y'; 900]].concat();
    let found = inspect(&[
        frame(HEADERS, END_HEADERS, 1, &[BASE, &large].concat()),
        frame(HEADERS, END_HEADERS, 3, &[BASE, &[0xbe, 0xbe]].concat()),
        frame(HEADERS, END_HEADERS | 1, 1, &[0xbe]),
        frame(HEADERS, END_HEADERS | 1, 3, &[0xbe, 0xbe]),
        frame(HEADERS, END_HEADERS, 5, BASE),
        frame(
            HEADERS,
            END_HEADERS | 1,
            5,
            &[&[0x40, 1, b'z', 0][..], &[0xbe; FIELDS_MAX]].concat(),
        ),
    ]);
    assert_eq!(
        found,
        (vec![3, 5], vec!["head_size", "trailers", "trailers"], false)
    );
    let found = inspect(&[frame(
        HEADERS,
        END_HEADERS,
        1,
        &[BASE, FRAGMENT, &large, &[0xbe]].concat(),
    )]);
    assert_eq!(found, (vec![1], vec!["head_size"], false));
}

#[test]
fn undecodable_input_stops_the_inspection() {
    let is_exhausted = |frames: &[Vec<u8>]| inspect(frames).2;
    assert!(is_exhausted(&[frame(HEADERS, END_HEADERS, 1, &[0x80])]));
    assert!(is_exhausted(&[frame(
        HEADERS,
        END_HEADERS | PADDED,
        1,
        &[3, 0x82, 0]
    )]));
    assert!(is_exhausted(&[frame(
        HEADERS,
        END_HEADERS | PADDED,
        1,
        &[]
    )]));
    assert!(is_exhausted(&[frame(
        HEADERS,
        END_HEADERS | PRIORITY,
        1,
        &[0; 4]
    )]));
    let pieces = || {
        std::iter::once(frame(HEADERS, 0, 1, BASE)).chain(std::iter::repeat_n(
            frame(CONTINUATION, 0, 1, &[0; 8000]),
            4,
        ))
    };
    assert!(!is_exhausted(&pieces().take(4).collect::<Vec<_>>()));
    assert!(is_exhausted(
        &pieces()
            .chain([frame(CONTINUATION, 0, 1, &[0; 8000])])
            .collect::<Vec<_>>()
    ));
    let flood = |count: usize| vec![frame(HEADERS, END_HEADERS, 1, FRAGMENT); count];
    assert!(!is_exhausted(&flood(NOTES_MAX - 1)) && is_exhausted(&flood(NOTES_MAX)));
}

#[test]
fn a_block_of_a_stream_that_depends_on_itself_is_not_read() {
    let itself = |flags, before: &[u8]| {
        frame(
            HEADERS,
            END_HEADERS | PRIORITY | flags,
            3,
            &[before, &[0x80, 0, 0, 3, 0, 0x44, 1, b'/']].concat(),
        )
    };
    let found = inspect(&[
        frame(HEADERS, END_HEADERS, 1, &[0x44, 2, b'/', b'#']),
        itself(0, &[]),
        itself(PADDED, &[0]),
        // Refer to the newest table entry on this stream and on the next.
        frame(HEADERS, END_HEADERS, 3, &[0xbe]),
        frame(HEADERS, END_HEADERS, 5, &[0xbe]),
    ]);
    assert_eq!(found, (vec![1, 3, 5], vec![], false));
}

#[test]
fn a_block_is_open_until_its_end() {
    let mut blocks = Blocks::new(2000, 1000, Rc::default(), time::now());
    let mut after = |bytes: &[u8]| {
        blocks.follow(bytes, time::now(), |_| {});
        (blocks.are_open(), blocks.take_ended())
    };
    assert_eq!(after(PREFACE), (false, false));
    let headers = frame(HEADERS, 0, 1, BASE);
    assert_eq!(after(&headers[..5]), (false, false));
    assert_eq!(after(&headers[5..9]), (true, false));
    assert_eq!(after(&headers[9..]), (true, false));
    assert_eq!(after(&frame(CONTINUATION, 0, 1, &[])), (true, false));
    assert_eq!(
        after(&frame(CONTINUATION, END_HEADERS, 1, &[])),
        (false, true)
    );
    // A single read completes one frame and starts a new header block.
    assert_eq!(
        after(&[frame(0, 0, 1, b"x"), frame(HEADERS, 0, 3, BASE)].concat()),
        (true, true)
    );
}

#[test]
fn nothing_passes_after_data_on_an_idle_stream() {
    let get = frame(HEADERS, END_HEADERS, 3, BASE);
    let empty = |stream| frame(DATA, 0, stream, &[]);
    for (stream, is_idle) in [(0, false), (1, false), (3, false), (2, true), (5, true)] {
        let valid = [PREFACE, &get, &empty(stream)].concat();
        let mut blocks = Blocks::new(2000, 1000, Rc::default(), time::now());
        let passed = blocks.follow(&[&valid[..], &get].concat(), time::now(), |_| {});
        assert_eq!(
            passed,
            valid.len() + if is_idle { 0 } else { get.len() },
            "{stream}"
        );
        assert_eq!(
            blocks.assembler.findings.end(),
            is_idle.then_some(Reason::PROTOCOL_ERROR),
            "{stream}"
        );
    }
}

#[test]
fn a_note_is_removed_when_it_is_taken() {
    let findings = Findings::default();
    for is_head in [true, false, false] {
        findings.note(Note { stream: 3, is_head });
    }
    assert_eq!(
        [
            findings.take_head(1),
            findings.take_head(3),
            findings.take_head(3)
        ],
        [false, true, false]
    );
    assert!(findings.take_trailers(3));
    findings.forget(3);
    assert!(!findings.take_trailers(3));
}
