#!/usr/bin/env bash
# Builds and starts a benchmark. The further arguments go to its program: see cluster-tests/bench/README.md.
#
# usage: make bench ARGS='COMMAND [ARGUMENT...]' [BIN=path] [PGO=0]
#
#   run, soak, rows, docs   the program `bench`: the comparison with other databases, the soak test, their rows and pages
#   bulk                    the bulk commands, against the previous release and PostgreSQL
#   clients                 the CPU time of the client libraries
#   loop [--save]           CPU time and allocations against a baseline, as `make bench-loop`
#   instructions            instruction counts, as `make bench-check`
#   scale                   long procedures with much data, as `make scale`
set -euo pipefail
cd "$(dirname "$0")/../.."
given=${KVDB_BIN:-}
. .ci/env.sh
export PYTHONPATH=cluster-tests/bench
command=${1:-help}
[ $# = 0 ] || shift

# Builds a profile with further programs, and chooses its binary. With BIN, the programs get the quicker profile.
build() {
    profile=$1
    [ -z "$given" ] || profile=measure
    [ -n "$given" ] || KVDB_BIN=$target/$profile/kvdb
    [[ -n $given && $# = 1 ]] || .ci/build.sh "$profile" "${@:2}"
}

[[ $command != bulk && $command != scale ]] || export PGO=${PGO:-0}
KVDB_RELEASED=$KVDB_CACHE/released/kvdb-$previous-optimised
[ "${PGO:-}" != 0 ] || KVDB_RELEASED+=-without-pgo
KVDB_RELEASED=${KVDB_RELEASED_FAST:-$KVDB_RELEASED}

if [[ $command == rows || $command == docs || "$command $*" =~ ^(run|soak)\ --help ]]; then
    .ci/setup/setup.sh
    cargo build --locked --bin bench
    exec "$target/debug/bench" "$command" "$@"
fi
case $command in
    run)
        .ci/setup/setup.sh bench
        build release --bin bench
        [[ $* == *--rows* && $* != *released* ]] || .ci/build.sh previous release
        exec .ci/isolated.sh "$target/$profile/bench" run "$@" ;;
    soak)
        build release --bin bench
        exec .ci/isolated.sh "$target/$profile/bench" soak "$@" ;;
    bulk)
        .ci/setup/setup.sh bench-clients
        build release
        # A binary from BIN may be built in any way, so it is not compared with the previous release.
        [[ -n $given || $* == *--base* ]] || { .ci/build.sh previous release; set -- --base "$KVDB_RELEASED" "$@"; }
        exec .ci/isolated.sh "$KVDB_TOOLS/clients/bin/python" -m bulk "$KVDB_BIN" "$@" ;;
    clients)
        .ci/setup/setup.sh bench-clients
        # The node is optimized too, because a client that waits longer wakes up with colder caches.
        build measure
        cargo build --locked --release --package kvdb-client --example bench_driver
        exec .ci/isolated.sh "$KVDB_TOOLS/clients/bin/python" -m clients "$KVDB_BIN" --rust "$target/release/examples/bench_driver" "$@" ;;
    loop)
        build measure
        baseline=$target/measure/baseline
        [ "${1:-}" != --save ] || { shift; rm -f "$baseline"; }
        [ -e "$baseline" ] || { install -D "$KVDB_BIN" "$baseline"; echo 'saved this build as the default baseline'; }
        exec .ci/isolated.sh python3 cluster-tests/bench/paired.py "$KVDB_BIN" --baseline "$baseline" "$@" ;;
    instructions)
        .ci/setup/setup.sh valgrind
        build measure --bin instructions
        .ci/isolated.sh "$target/measure/instructions" "${@:-check}"
        [[ $# != 0 && $* != baseline ]] || exec .ci/isolated.sh python3 cluster-tests/bench/paired.py "$KVDB_BIN" --check ;;
    scale)
        build release --bin scale
        exec .ci/isolated.sh "$target/$profile/scale" "$@" ;;
    *)
        sed -n '2,11s/^# \?//p' cluster-tests/bench/run.sh
        [ "$command" = help ] || exit 2 ;;
esac
