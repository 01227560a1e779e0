//! Tests that the released types accept the program's commands, and lose nothing.

use clap::Parser as _;
use raftgate_ctl::arguments as internal;

use super::{Arguments, ClientCommand, Command};

fn parse(line: &str) -> (Arguments, String) {
    let words = || ["raftgate"].into_iter().chain(line.split(' '));
    let parsed = internal::Arguments::of_words(words()).unwrap();
    let expected = format!("{:?}", (&parsed.command, &parsed.connection));
    let released = Arguments::of(parsed, || Arguments::try_parse_from(words()));
    (released, expected)
}

#[test]
fn commands_reach_the_program_unchanged() {
    for (line, has_variant) in [
        ("apply -f a --prune -m why", true),
        ("-s a:1 get routes x --local", true),
        ("consumer key a --name b", true),
        ("endpoint set a b --address c:1 --drain", true),
        ("delete route a b -y", true),
        ("history 3..4 -n 5", true),
        ("rollback 3 route/a --strict", true),
        ("explain a/b -X PUT -H a:b", true),
        ("status -o json", true),
        ("cluster move 2 a:1", true),
        ("status --check --token t", false),
        ("cache purge a --tag b -s a:1", false),
        ("describe route a", false),
        ("certs renew", false),
        ("certificate set a --cert b --key c --client-cert d", false),
    ] {
        let (released, expected) = parse(line);
        let Command::Client(command) = released.command else {
            panic!("{line}")
        };
        let is_opaque = matches!(command, ClientCommand::Certificate(_));
        assert_eq!(is_opaque, !has_variant, "{line}");
        let converted = (command.internal(), released.connection.internal());
        assert_eq!(format!("{converted:?}"), expected, "{line}");
    }
}

#[test]
fn the_flags_of_serve_become_overrides() {
    let Command::Serve(arguments) = parse("serve --node-id 3 --join a:1").0.command else {
        panic!()
    };
    let overrides = arguments.overrides();
    assert_eq!(overrides.node_id, Some(3));
    assert_eq!(overrides.join.as_deref(), Some("a:1"));
}
