#!/usr/bin/env bash
# Runs the tests with generated input in rounds, each with a new seed. Luau has its assertions and AddressSanitizer.
#
# usage: [MINUTES=5] [CASES=500] [SEED=n] .ci/fuzz.sh [FILTER]    with a seed, one round runs
set -euo pipefail
cd "$(dirname "$0")/.."
. .ci/env.sh
.ci/setup/setup.sh
.ci/setup/setup.sh tests
filter=${1:-fuzz}

# Luau's build script links the library that HOST_CXXSTDLIB names in place of the C++ library, so a flag adds that one.
export LUAU_CXXFLAGS=-fsanitize=address HOST_CXXSTDLIB=asan
arguments=(--tests --target-dir "$target/fuzz" --config 'build.rustflags=["-Clink-arg=-lstdc++"]')
export ASAN_OPTIONS=verify_asan_link_order=0:detect_leaks=0
# Instrumented frames are several times as large.
export RUST_MIN_STACK=$((16 << 20)) KVDB_FUZZ_CASES=${CASES:-500}
cargo nextest run --locked "${arguments[@]}" --no-run

SECONDS=0 rounds=0
until ((rounds > 0 && SECONDS >= 60 * ${MINUTES:-5})); do
    seed=${SEED:-$SRANDOM} rounds=$((rounds + 1))
    echo "fuzz: round $rounds; to repeat it: make fuzz SEED=$seed CASES=$KVDB_FUZZ_CASES ARGS=$filter"
    PROPTEST_RNG_SEED=$seed .ci/nextest.sh "${arguments[@]}" --profile fuzz -E 'package(kvdb*)' "$filter"
    [ -z "${SEED:-}" ] || break
done
echo "fuzz: $rounds rounds of $KVDB_FUZZ_CASES cases of each kind passed in $SECONDS s"
