#!/usr/bin/env bash
# Builds the program of the packages, and prints its path. It is compiled twice: with counters, and then with the profile that
# benches/train.sh produces.
#
# Needs the tools of train.sh, and an llvm-profdata that is as new as the compiler's LLVM (`rustup component add llvm-tools`).
# Usage: [PROFDATA=PROGRAM] benches/optimize.sh
set -euo pipefail
cd "$(dirname "$0")/.."
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")/optimized
host=$(rustc -vV | sed -n 's/^host: //p')
profdata=${PROFDATA:-$(rustc --print sysroot)/lib/rustlib/$host/bin/llvm-profdata}
command -v "$profdata" >/dev/null || { echo "$profdata is not installed; run: rustup component add llvm-tools" >&2; exit 1; }
benches/train.sh --check

# Usage: build DIRECTORY RUSTFLAGS. With --target, the flags do not apply to build scripts and macros.
build() {
    BUILD_PORTABLE=1 RUSTFLAGS=$2 cargo build -p raftgate --profile dist --locked --bin raftgate --target "$host" --target-dir "$target/$1" >&2
}
build counting "-Cprofile-generate=$target/counts"
rm -rf "$target/counts"
benches/train.sh "$target/counting/$host/dist/raftgate" >&2
"$profdata" merge -o "$target/profile" "$target"/counts/*.profraw
build guided "-Cprofile-use=$target/profile"
cp "$target/guided/$host/dist/raftgate" "$target/raftgate"
echo "$target/raftgate"
