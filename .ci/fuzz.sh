#!/usr/bin/env bash
# Runs the tests with generated input in rounds, each with a new seed. Luau has its assertions and AddressSanitizer.
#
# usage: .ci/fuzz.sh MINUTES CASES FILTER [SEED]    `make fuzz` sets the environment; with a seed, one round runs
set -euo pipefail
cd "$(dirname "$0")/.."
minutes=$1 cases=$2 filter=$3 only_seed=${4:-}

# Luau's build script links the library that HOST_CXXSTDLIB names; .cargo/rustc.sh adds the real one.
export LUAU_CXXFLAGS=-fsanitize=address HOST_CXXSTDLIB=asan
export ASAN_OPTIONS=verify_asan_link_order=0:detect_leaks=0
# Instrumented frames are several times as large.
export RUST_MIN_STACK=$((16 << 20)) KVDB_FUZZ_CASES=$cases
# Any changed setting gives Luau and its dependants builds of their own, beside the usual ones.
arguments=(--workspace --tests --cargo-profile test-release --config 'profile.test-release.package.mlua-sys.debug=1'
    --config .cargo/unoptimized.toml)
cargo nextest run --locked "${arguments[@]}" --no-run

SECONDS=0 rounds=0
until ((rounds > 0 && SECONDS >= 60 * minutes)); do
    seed=${only_seed:-$SRANDOM} rounds=$((rounds + 1))
    echo "fuzz: round $rounds; to repeat it: make fuzz SEED=$seed CASES=$cases T=$filter"
    PROPTEST_RNG_SEED=$seed .ci/nextest.sh "${arguments[@]}" --profile fuzz -E 'package(kvdb*)' "$filter"
    [ -z "$only_seed" ] || break
done
echo "fuzz: $rounds rounds of $cases cases of each kind passed in $SECONDS s"
