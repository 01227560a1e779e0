#!/usr/bin/env python3
"""Tests that `api.py` reports each kind of break, and nothing else, in two small crates."""

import os
import re
import subprocess
import tempfile
import unittest
from pathlib import Path

import api

# In these sources, `[old => new]` is a change after the release. Each is a module of an inner crate.
BREAKS = {
    "[pub =>] fn f() {}": "f has disappeared",
    "pub fn f(_: [u8 => u16]) {}": "f has changed `fn(u8)` to `fn(u16)`",
    "pub fn f<T: Clone [=> + Send]>(_: T) {}": "f has changed",
    "pub const C: [u8 => u16] = 1;": "C has changed `const: u8`",
    "type A = [u8 => u16]; pub fn f(_: A) {}": "f has changed",
    "pub struct S { pub a: [u8 => u16] }": "S has changed `field a: u8`",
    "pub struct S { pub a: u8, [=> pub b: u8] }": "S has gained `field b: u8`",
    "pub struct S { pub a: u8, [=> b: u8] }": "S has gained a private",
    "pub enum E { A, [=> B] }": "E has gained `variant B`",
    "pub enum E { A, [=> #[doc(hidden)] B] }": "E has gained a private or hidden",
    "pub enum E { A, [B =>] }": "E has lost `variant B`",
    "pub enum E { A { a: u8, [=> b: u8] } }": "E has changed `variant A {a: u8}`",
    "[=> #[non_exhaustive]] pub enum E { A }": "#[non_exhaustive]",
    "[#[derive(Clone)] =>] pub struct S;": "S has lost `impl Clone`",
    "pub struct S([u8 => std::cell::Cell<u8>]);": "S has lost `impl Sync`",
    "pub struct S; impl S { pub [=> async] fn f() {} }": "S has changed `fn f()`",
    "pub trait T { [=> fn f(&self);] }": "T has gained `required f`",
    "pub trait T { fn f(&self) [{} => ;] }": "T has gained `required f`",
    "mod m { pub struct A { [pub =>] a: u8 } } pub fn f(_: m::A) {}": "~A has lost `field a: u8`",
    "mod m { pub struct B; impl B { [pub =>] fn f() {} } } pub struct S(pub m::B);": "~B has lost `fn f()`",
}
COMPATIBLE = [
    "[=> pub fn f() {}]",
    "[#[doc(hidden)] pub fn f() {} =>]",
    "[=> #[doc(hidden)]] pub fn f() {}",
    "pub const C: u8 = [1 => 2];",
    "pub struct S { a: u8, [=> pub b: u8] }",
    "#[non_exhaustive] pub enum E { A, [=> B] }",
    "pub enum E { #[non_exhaustive] A { a: u8, [=> b: u8] } }",
    "pub struct S; impl S { pub [=> const] fn f([a => b]: u8) -> [Self => S] { S } [=> pub fn g() {}] }",
    "pub trait T { fn f(&self) [; => {}] [=> fn g(&self) {}] }",
    "mod [a => b] { pub struct S; } pub use [a => b]::S; pub fn f(_: S) {}",
    "pub struct S; [=> pub use S as Alias;] pub fn f(_: S) {}",
    "mod m { pub struct C { pub a: u8, [=> pub b: u8] } } [=> pub use m::C;] pub fn f(_: m::C) {}",
    "mod m { pub enum D { [A => B] } } pub fn f(_: m::D) {}",
]
MODULES = [*BREAKS, *COMPATIBLE]
INNER = "pub struct Moved { pub a: u8 }" + "".join(f"pub mod m{i} {{ {text} }}" for i, text in enumerate(MODULES))
ROOT = (
    "[pub use raftgate_inner::Moved; => pub struct Moved { pub a: u8 }] pub fn start(_: Moved) {}"
    + "".join(f"pub use raftgate_inner::m{i};" for i in range(len(MODULES)))
)
CHANGE = re.compile(r"(?<!#)\[((?:#\[.*?\]|[^][])*?)=>((?:#\[.*?\]|[^][])*?)\]")


def describe(version: int, released: api.Listing) -> api.Listing:
    """Returns the listing of version 1, which is the release, or of version 2."""
    with tempfile.TemporaryDirectory() as directory:

        def run(program: str, name: str, source: str, *flags: str) -> None:
            command = [program, "-", "--crate-name", name, "--crate-type=lib", "--edition=2024", "-Awarnings", *flags]
            source = CHANGE.sub(lambda change: change[version], source)
            environment = os.environ | {"RUSTC_BOOTSTRAP": "1"}
            subprocess.run(command, input=source, text=True, cwd=directory, env=environment, check=True)

        run("rustc", "raftgate_inner", INNER, "--emit=metadata")
        run("rustdoc", "raftgate_inner", INNER, *api.RUSTDOC_FLAGS)
        run("rustdoc", "raftgate", ROOT, *api.RUSTDOC_FLAGS, "--extern=raftgate_inner=libraftgate_inner.rmeta")
        return api.Api(api.Workspace(Path(directory, "doc")), released, recording=version == 1).listing


class Tests(unittest.TestCase):
    def test_exactly_the_breaks_are_reported(self) -> None:
        released = api.parse_listing(api.format_listing(describe(1, {})))
        messages = set(api.breaks(released, describe(2, released)))
        for index, (source, expected) in enumerate(BREAKS.items()):
            with self.subTest(source):
                prefix = expected if expected.startswith("~") else f"m{index}::"
                found = {message for message in messages if message.startswith(prefix)}
                messages -= found
                self.assertIn(expected, "\n".join(found))
        self.assertEqual(messages, set())

    def test_an_unknown_format_is_refused(self) -> None:
        with tempfile.TemporaryDirectory() as directory:
            Path(directory, "raftgate.json").write_text('{"format_version": 1}')
            with self.assertRaisesRegex(SystemExit, "format version 1"):
                api.Workspace(Path(directory))


if __name__ == "__main__":
    unittest.main()
