#!/usr/bin/env bash
# Runs three nodes on this machine: to try KVdb (`up`), or as an end-to-end test (`smoke`).
#
# usage: deploy/cluster.sh up            start, upload the examples, and stay until Ctrl-C
#        deploy/cluster.sh smoke         test the same on other ports, and kill the leader
#        deploy/cluster.sh load          put new nodes under each kind of load for some seconds: for .ci/build.sh
#        deploy/cluster.sh status        show the state of each node, and the leader
#        deploy/cluster.sh kill-leader   kill the leader with SIGKILL, and restart it afterwards
#        deploy/cluster.sh stop          stop a cluster that is still running
#        deploy/cluster.sh binary        check the binary, and print its path
#
# environment: KVDB_BIN               path of the binary
#              TLS=1                  with `up`: clients and nodes speak TLS, with certificates of a new CA
#
# Nodes listen on 127.0.0.1 only. Data, logs and process ids are in .kvdb in the checkout. Each node runs in a
# session of its own, so that Ctrl-C reaches only this script, which then stops the nodes in order.
set -euo pipefail
cd "$(dirname "$0")/.."

bin="${KVDB_BIN:-}"
# Other KVDB_ variables in the environment must not affect these nodes.
for name in "${!KVDB_@}"; do unset "$name"; done

nodes=(1 2 3)
examples=deploy/examples
# Order of the calls: `set` before `get`, and so on, so that each answer follows from the calls before it.
# shopping_cart_open is missing, because it needs a bucket with a signing key.
order=(hello print redirect status header exit set get incr delete list scope counter
    session_store leaderboard shopping_cart feature_flags url_shortener inventory_transfer)
bucket=demo
app=board
app_url=""
console_url=""
admin_key='admin'
# Only KVdb's own log lines: libraries repeat a warning while a node is down.
filter=error,kvdb=info
# Maximum times in milliseconds: for a cluster to become ready, a node to stop, and a new leader to answer.
ready_max=30000
stop_max=15000
outage_max=3000
outage_goal=3000

# --- Output

say() { printf '%s\n' "$*"; }
die() { printf 'cluster: %s\n' "$*" >&2; exit 1; }

if [ -t 1 ]; then
    tint() { printf '\033[%sm%s\033[0m' "$1" "$2"; }
else
    tint() { printf '%s' "$2"; }
fi
heading() { printf '\n%s\n' "$(tint 1 "== $*")"; }

# --- Platforms

# macOS has bash 3.2, and neither /proc nor the tools of util-linux.
if [[ $OSTYPE == darwin* ]]; then
    now_ms() { perl -MTime::HiRes=time -e 'print int(time() * 1000)'; }
    try_lock() { perl -MFcntl=:flock -e 'flock(STDIN, LOCK_EX | LOCK_NB) or exit 1' <&"$1"; }
    command_line() { ps -ww -o command= -p "$1"; }
    setsid=(perl -MPOSIX -e 'setsid(); exec @ARGV')
else
    now_ms() { local micros=${EPOCHREALTIME/[.,]/}; echo $((micros / 1000)); }
    try_lock() { flock -n "$1"; }
    command_line() { tr '\0' ' ' <"/proc/$1/cmdline"; }
    setsid=(setsid)
fi

# --- Directory and ports

# Sets the directory and the ports of a cluster.
choose() {
    dir=".kvdb/$1"
    client_base=$2
    peer_base=$3
    join=""
    for n in "${nodes[@]}"; do join+="${join:+,}127.0.0.1:$((peer_base + n))"; done
}
choose_standing() {
    choose cluster 7410 7420
    # A cluster with TLS has left this for the other commands.
    if [ -e "$dir/tls" ]; then use_tls; fi
}
choose_smoke() { choose smoke 7430 7440; }
choose_load() { choose load 7450 7460; }

url() { echo "$scheme://127.0.0.1:$((client_base + $1))"; }
log() { echo "$dir/n$1.log"; }

# --- TLS

scheme=http
ca=""

use_tls() {
    scheme=https
    ca="$dir/certs/ca.pem"
}

# Makes the certificates that are missing, and has everything use them; without TLS=1, nothing does.
choose_tls() {
    local n
    rm -f "$dir/tls"
    scheme=http ca=""
    if [ "${TLS:-}" != 1 ]; then return; fi
    use_tls
    [ -e "$ca" ] || "$bin" cert ca --dir "$dir/certs" >/dev/null 2>&1 || die "no CA in $dir/certs"
    for n in "${nodes[@]}"; do
        [ -e "$dir/certs/node-$n.pem" ] || "$bin" cert node "$n" --dir "$dir/certs" >/dev/null 2>&1 \
            || die "no certificate for n$n in $dir/certs"
    done
    touch "$dir/tls"
}

# Takes a lock, so that only one script at a time uses a cluster. Nodes do not inherit it.
take_turn() {
    mkdir -p "$dir"
    exec 9<>"$dir.lock"
    try_lock 9 || die "another \`make ${1:-cluster}\` of this checkout is running"
}

# --- Processes

# Prints the process id of a node; fails if the node is not running, or if another process has that id now.
pid_of() {
    local pid line
    pid=$(cat "$dir/n$1.pid" 2>/dev/null) || return 1
    line=$(command_line "$pid" 2>/dev/null) || return 1
    [[ $line == *"--data $PWD/$dir/n$1 "* ]] && echo "$pid"
}

runs() { pid_of "$1" >/dev/null; }

# Checks the binary, which may be a name in the PATH, and makes its path absolute.
need_binary() {
    local found=$bin
    command -v curl >/dev/null || die "curl is missing: install it, then run this again"
    [ -f "$bin" ] || found=$(command -v -- "$bin") || die "no binary at '$bin': correct BIN, or omit it to build one"
    bin=$(realpath -- "$found")
    [ -x "$bin" ] || die "'$bin' is not executable: run \`chmod +x\` on it"
    [[ $("$bin" --version) == 'kvdb '* ]] || die "'$bin' is not a kvdb binary that runs on this machine"
}

start_node() {
    local n=$1 flags=(--join "$join" --log "$filter")
    if [ -n "$ca" ]; then
        # `ask` follows no redirect to https: one example has one to another machine.
        flags+=(--tls-cert "$dir/certs/node-$n.pem" --tls-key "$dir/certs/node-$n.key" --peer-tls-ca "$ca"
            --script-routing forward)
    fi
    NO_COLOR=1 KVDB_CLUSTER_SECRET=local KVDB_ADMIN_KEY=$admin_key \
        "${setsid[@]}" "$bin" start --node-id "$n" --data "$PWD/$dir/n$n" \
        --listen "127.0.0.1:$((client_base + n))" --peer-listen "127.0.0.1:$((peer_base + n))" \
        "${flags[@]}" </dev/null >>"$(log "$n")" 2>&1 9>&- &
    local pid=$!
    disown
    echo "$pid" >"$dir/n$n.pid"
    # At first the new process is still a copy of this shell, which `runs` does not recognise.
    until runs "$n" || ! kill -0 "$pid" 2>/dev/null; do sleep 0.01; done
}

# Waits for the end of a process; fails after this many milliseconds.
gone() {
    local pid=$1 until=$(($(now_ms) + $2))
    while kill -0 "$pid" 2>/dev/null; do
        [ "$(now_ms)" -lt "$until" ] || return 1
        sleep 0.05
    done
}

# Stops all running nodes, one after the other: each hands over leadership before it ends.
stop_nodes() {
    local n pid clean=0
    for n in "${nodes[@]}"; do
        pid=$(pid_of "$n") || continue
        kill -TERM "$pid" 2>/dev/null || true
        if ! gone "$pid" "$stop_max"; then
            say "n$n did not stop within $((stop_max / 1000)) s and was killed"
            kill -KILL "$pid" 2>/dev/null || true
            clean=1
        fi
        rm -f "$dir/n$n.pid"
    done
    return $clean
}

need_free_ports() {
    local n port
    for n in "${nodes[@]}"; do
        if runs "$n"; then die "node n$n of an earlier run is still running: use \`make stop\`"; fi
    done
    for n in "${nodes[@]}"; do
        for port in $((client_base + n)) $((peer_base + n)); do
            # The connection succeeds if a process listens on the port.
            if (exec 3<>"/dev/tcp/127.0.0.1/$port") 2>/dev/null; then
                die "port $port is taken by another process; these nodes need $((client_base + 1)) to" \
                    "$((client_base + 3)) and $((peer_base + 1)) to $((peer_base + 3))"
            fi
        done
    done
}

# --- Requests

# Calls curl silently and without a proxy. It follows only redirects to http URLs, which stay on this machine;
# one example redirects to https, and that answer should be shown.
ask() {
    curl -sS --noproxy '*' --max-time 10 --proto-redir '=http' ${ca:+--cacert "$ca"} "$@" 2>/dev/null
}

# Prints the first field with this name in a JSON object. That is enough for the answers of our nodes.
field() {
    [[ $1 =~ \"$2\":\"?([^\",}]*) ]] && echo "${BASH_REMATCH[1]}"
}

cluster_of() { ask --max-time 2 "$(url "$1")/-/cluster"; }

# Prints the node that reports itself as the leader; fails if there is none.
leader() {
    local n status
    for n in "${nodes[@]}"; do
        status=$(cluster_of "$n") || continue
        if [ "$(field "$status" state)" = leader ]; then echo "$n"; return; fi
    done
    return 1
}

wait_ready() {
    local n until=$(($(now_ms) + ready_max))
    for n in "$@"; do
        until ask --max-time 1 -f -o /dev/null "$(url "$n")/readyz"; do
            runs "$n" || { tail -n 20 "$(log "$n")" >&2; die "n$n has ended; its log: $(log "$n")"; }
            if [ "$(now_ms)" -ge "$until" ]; then
                tail -n 20 "$(log "$n")" >&2
                die "n$n is not ready within $((ready_max / 1000)) s; its log: $(log "$n")"
            fi
            sleep 0.1
        done
    done
}

# Calls a URL; sets `status`, `location` and `body`.
call() {
    local out
    # curl fails at a redirect that it does not follow, but still prints the answer.
    out=$(ask -D "$dir/headers" -w '\n%{http_code}' "$@" || true)
    status=${out##*$'\n'}
    body=${out%$'\n'*}
    body=${body%$'\n'}
    location=""
    # After redirects there are several answers; the last one counts.
    case "$status" in 3*) location=$(sed -n 's/^[Ll]ocation: \([^[:cntrl:]]*\).*/\1/p' "$dir/headers" | tail -n 1) ;; esac
}

# Prints a note from the first lines of an example: `upload` or `try`, each with a query.
note() { sed -n "s/^-- $2: //p" "$examples/$1.lua"; }

prepare_bucket() {
    local name
    call -d "id=$bucket" "$(url 1)/"
    case "$status" in
        201 | 409) ;;
        *) die "the bucket was not created: $status $body" ;;
    esac
    for name in "${order[@]}"; do
        call -X PUT -H 'Content-Type: text/plain' --data-binary "@$examples/$name.lua" \
            "$(url 2)/$bucket/scripts/$name$(note "$name" upload)"
        [ "$status" = 200 ] || [ "$status" = 201 ] || die "$name.lua was refused: $status $body"
    done
    call -L -X PUT -d '{"prefix":"player:","fields":["score"],"counted":true}' \
        "$(url 1)/-/buckets/$bucket/indexes/scores"
    [ "$status" = 200 ] || say "the leaderboard has no index: $status $body"
    call -X PUT -d 'first' "$(url 1)/$bucket/msg:1"
    call -X PUT -d 'second' "$(url 3)/$bucket/msg:2"
    call -X PUT -d 'on' "$(url 1)/$bucket/flag:dark_mode"
    call -X PUT -d '3' "$(url 1)/$bucket/stock:west:apple"
}

# Pushes the example app, and binds its host. Sets `app_url`.
push_app() {
    local kvdb=("$bin" --url "$(url 1)" ${ca:+--ca "$ca"} --key owner --admin-key "$admin_key")
    call -d "id=$app&secret_key=owner&write_key=writer&read_key=reader" "$(url 1)/"
    "${kvdb[@]}" push "$app" "$examples/$app" --yes && "${kvdb[@]}" host add "$app.localhost" "$app" || return
    app_url="$scheme://$app.localhost:$((client_base + 1))/"
}

run_example() {
    local query
    query=$(note "$2" try)
    call -g -L "$(url "$1")/$bucket/scripts/$2${query:-?name=world}"
}

print_status() {
    local n status
    printf '  %-5s%-10s%-8s%-6s%-9s%-10s%-10s%s\n' node state leader term applied committed snapshot url
    for n in "${nodes[@]}"; do
        if status=$(cluster_of "$n"); then
            printf '  %-5s%-10s%-8s%-6s%-9s%-10s%-10s%s\n' "n$n" "$(field "$status" state)" \
                "$(field "$status" leader)" "$(field "$status" term)" \
                "$(field "$status" applied_index)" "$(field "$status" committed_index)" \
                "$(field "$status" snapshot_index)" "$(url "$n")"
        else
            printf '  %-5s%-53s%s\n' "n$n" "does not answer" "$(url "$n")"
        fi
    done
}

# Prints the status, or a hint if no node answers.
show_status() {
    local n
    print_status
    for n in "${nodes[@]}"; do
        if cluster_of "$n" >/dev/null; then return; fi
    done
    die "no node answers: start them with \`make cluster\`"
}

# --- up

# Prints new lines of all logs, each with the name of its node.
follow_logs() {
    local n
    for n in "${nodes[@]}"; do
        touch "$(log "$n")"
        tail -n 0 -F "$(log "$n")" 2>/dev/null 9>&- \
            > >(trap '' INT; exec sed -u "s/^/$(tint "3$((n + 1))" "[n$n]") /" 9>&-) &
        followers+=($!)
        disown
    done
}

# Starts the web console, which ends with the followers of the logs. Sets `console_url`.
start_console() {
    local log=$dir/console.log pid
    rm -f "$log"
    # The address has a token.
    (umask 077 && : >"$log")
    KVDB_KEY=owner KVDB_ADMIN_KEY=$admin_key "$bin" console --url "$(url 1)" ${ca:+--ca "$ca"} >"$log" 2>&1 9>&- &
    pid=$!
    followers+=("$pid")
    disown
    until console_url=$(grep -o 'http://[^ ]*#token=.*' "$log"); do
        kill -0 "$pid" 2>/dev/null || { cat "$log" >&2; return 1; }
        sleep 0.05
    done
}

end_up() {
    trap '' INT TERM
    heading "stopping"
    stop_nodes || true
    # The last lines of the logs.
    sleep 1.2
    kill ${followers[@]+"${followers[@]}"} 2>/dev/null || true
    say "stopped; the data stays in $dir (make clean deletes it)"
    exit 0
}

up() {
    local n
    # Not local: the EXIT trap runs after this function has returned.
    followers=()
    choose_standing
    need_binary
    take_turn cluster
    need_free_ports
    # `kill-leader` restarts the node with the same binary, and the user's PATH finds it as `kvdb`.
    mkdir -p "$dir/bin"
    ln -sfn "$bin" "$dir/bin/kvdb"
    choose_tls
    trap end_up INT TERM
    trap 'stop_nodes || true; kill ${followers[@]+"${followers[@]}"} 2>/dev/null || true' EXIT
    say "starting three nodes"
    for n in "${nodes[@]}"; do start_node "$n"; done
    wait_ready "${nodes[@]}"
    prepare_bucket
    push_app >"$dir/push.log" 2>&1 || { cat "$dir/push.log" >&2; say "the app was not pushed; everything else works"; }
    start_console || say "the console did not start; everything else works"
    # Only from here on: the lines of a normal start would bury the addresses.
    follow_logs
    how_to_use
    while for n in "${nodes[@]}"; do runs "$n" && break; done; do
        sleep 1 &
        wait $! || true
    done
    say "all nodes have stopped"
}

how_to_use() {
    heading "the cluster is running; Ctrl-C stops it"
    printf '\n  API      %s, also on ports %s and %s\n' "$(tint 1 "$(url 1)")" $((client_base + 2)) $((client_base + 3))
    if [ -n "$app_url" ]; then say "  App      $app_url"; fi
    if [ -n "$console_url" ]; then say "  Console  $console_url"; fi
    cat <<EOF

  In another terminal:
    curl ${ca:+--cacert $ca }-L '$(url 1)/$bucket/scripts/hello?name=you'
    make status; make kill-leader
    export KVDB_URL=$(url 1) ${ca:+KVDB_CA=$PWD/$ca }PATH=\$PATH:$(printf %q "$PWD/$dir/bin")
    kvdb --help

  The admin key is '$admin_key'. The bucket '$bucket' has the scripts of $examples. Logs and data: $dir
EOF
}

# --- kill-leader

# Kills the leader; sets `victim` and `killed_at`.
kill_leader() {
    local pid
    victim=$(leader) || die "no node is the leader: see \`make status\`"
    pid=$(pid_of "$victim") || die "n$victim is the leader, but this script did not start it"
    killed_at=$(now_ms)
    kill -KILL "$pid"
    gone "$pid" 5000 || die "n$victim still runs after SIGKILL"
}

kill_leader_and_show() {
    local next
    choose_standing
    bin=$(readlink "$dir/bin/kvdb") || die "no cluster has run here: start one with \`make cluster\`"
    need_binary
    kill_leader
    say "killed n$victim, the leader"
    until next=$(leader); do
        [ $(($(now_ms) - killed_at)) -lt $ready_max ] || die "no node became leader"
        sleep 0.05
    done
    say "n$next is the leader after $(($(now_ms) - killed_at)) ms"
    print_status
    start_node "$victim"
    wait_ready "$victim"
    say "started n$victim again"
    print_status
}

# --- smoke

failures=0

# Checks the status of the last call, and its body against a pattern.
expect() {
    local what=$1 want_status=$2 pattern=$3
    # shellcheck disable=SC2053 # a pattern is meant
    if [ "$status" = "$want_status" ] && [[ $body == $pattern ]]; then
        printf '  ok    %s\n' "$what"
        return
    fi
    failures=$((failures + 1))
    printf '  %s  %s\n        expected %s %q\n        answered %s %q\n' "$(tint 31 FAIL:)" "$what" \
        "$want_status" "$pattern" "$status" "$body"
}

# Calls an example and checks the answer, which may depend on the turn: 1, 2 or 3.
check_example() {
    local n=$1 name=$2 turn=$3 nl=$'\n'
    run_example "$n" "$name"
    case "$name" in
        redirect) body=$location; expect "n$n $name" 302 "https://example.com/" ;;
        hello)    expect "n$n $name" 200 "Hello world" ;;
        print)    expect "n$n $name" 200 "Hello, world!${nl}Hello, world!" ;;
        status)   expect "n$n $name" 500 "" ;;
        header)   expect "n$n $name" 200 "<h1>Hello, world!</h1>" ;;
        exit)     expect "n$n $name" 403 "" ;;
        set)      expect "n$n $name" 200 "" ;;
        get)      expect "n$n $name" 200 "value: my value" ;;
        incr)     expect "n$n $name" 200 "visitors today: $turn" ;;
        delete)   expect "n$n $name" 200 "" ;;
        list)     expect "n$n $name" 200 "msg:1=first${nl}msg:2=second" ;;
        scope)    expect "n$n $name" 200 "scope prefix: ${nl}scope permissions: *" ;;
        counter)  expect "n$n $name" 200 "$turn" ;;
        session_store) expect "n$n $name" 200 "????????-*" ;;
        leaderboard)   expect "n$n $name" 200 '*"rank":1*' ;;
        shopping_cart) expect "n$n $name" 200 "{\"apple\":$turn}" ;;
        feature_flags) expect "n$n $name" 200 '{"dark_mode":true}' ;;
        url_shortener) expect "n$n $name" 200 "??????" ;;
        inventory_transfer) expect "n$n $name" 200 "moved 1 kinds from west to east" ;;
        *)        die "no expected answer for $name.lua" ;;
    esac
}

check_examples() {
    local name n turn
    for name in "${order[@]}"; do
        turn=1
        for n in "${nodes[@]}"; do
            check_example "$n" "$name" "$turn"
            turn=$((turn + 1))
        done
    done
}

check_app() {
    local n
    push_app || die "the app was not pushed"
    for n in "${nodes[@]}"; do
        # A linearizable read first: the node then knows the host too.
        call "$(url "$n")/~$app/"
        expect "n$n the page" 200 '*<title>Board*'
        call -H "Host: $app.localhost" -d "name=user$n&password=smoke-test" "$(url "$n")/api/register"
        expect "n$n a new account" 200 "*user$n*"
    done
}

# Checks that a key works through a follower's redirect, and that a call without one gets no more rights.
check_authority() {
    local n
    call -d 'id=closed&secret_key=owner&write_key=writer&read_key=reader' "$(url 1)/"
    expect "a bucket with keys" 201 closed
    call -X PUT -H 'Authorization: Bearer owner' --data-binary "@$examples/counter.lua" \
        "$(url 3)/closed/scripts/counter"
    [ "$status" = 200 ] || [ "$status" = 201 ] || expect "upload with the owner's key" 201 ''
    for n in "${nodes[@]}"; do
        call -L -H 'Authorization: Bearer owner' "$(url "$n")/closed/scripts/counter"
        expect "n$n with the owner's key" 200 "$n"
        call -L "$(url "$n")/closed/scripts/counter"
        expect "n$n without a key" 400 "error incrementing: *"
    done
}

check_failover() {
    local next tries=0 acked=0 n took
    for _ in {1..10}; do
        for n in "${nodes[@]}"; do
            call -L -X POST "$(url "$n")/$bucket/scripts/counter"
            [ "$status" = 200 ] && acked=$body
        done
    done
    expect "30 more increments, 33 in all" 200 33
    kill_leader
    next=$((victim % ${#nodes[@]} + 1))
    # An attempt without an answer may have incremented the counter, but at most once.
    until call --max-time 1 -L -X POST "$(url "$next")/$bucket/scripts/counter"
          tries=$((tries + 1)); [ "$status" = 200 ]; do
        [ $(($(now_ms) - killed_at)) -lt $ready_max ] || die "no new leader"
        sleep 0.02
    done
    took=$(($(now_ms) - killed_at))
    say "        killed n$victim, the leader; n$next answered after $took ms (goal: $outage_goal ms)"
    status=$([ $took -le $outage_max ] && echo soon || echo late)
    expect "a new leader within $outage_max ms" soon "*"
    status=$([ "$body" -gt "$acked" ] && [ "$body" -le $((acked + tries)) ] && echo kept || echo "lost")
    expect "the counter goes on from $acked, in $tries tries" kept "*"
}

check_rejoin() {
    local n until=$(($(now_ms) + ready_max)) first digest
    start_node "$victim"
    wait_ready "${nodes[@]}"
    while :; do
        first=$(ask "$(url 1)/-/digest" || true)
        status=same
        for n in 2 3; do
            digest=$(ask "$(url "$n")/-/digest" || true)
            [ -n "$first" ] && [ "$digest" = "$first" ] || status=differ
        done
        if [ $status = same ] || [ "$(now_ms)" -ge "$until" ]; then break; fi
        sleep 0.1
    done
    body="$(field "$first" digest) at entry $(field "$first" applied_index)"
    expect "n$victim is back; all digests: $body" same "*"
}

end_smoke() {
    local code=$?
    trap '' INT TERM EXIT
    stop_nodes || { failures=$((failures + 1)); say "  FAIL: not all nodes stopped on SIGTERM"; }
    if [ $code = 0 ] && [ $failures = 0 ]; then
        heading "smoke: passed"
        exit 0
    fi
    heading "smoke: FAILED ($failures checks); logs and data stay in $dir"
    exit 1
}

# Starts nodes without data, and has a function end the script.
start_new() {
    local n
    need_binary
    # Nodes of an earlier run that was killed.
    stop_nodes || true
    need_free_ports
    rm -rf "$dir"
    mkdir -p "$dir"
    "${2:-true}"
    # shellcheck disable=SC2064 # the function's name is known now
    trap "$1" EXIT
    trap 'exit 130' INT TERM
    heading "${dir##*/}: three nodes"
    for n in "${nodes[@]}"; do start_node "$n"; done
    wait_ready "${nodes[@]}"
}

smoke() {
    choose_smoke
    take_turn smoke
    start_new end_smoke
    print_status
    heading "smoke: each example on each node"
    prepare_bucket
    check_examples
    heading "smoke: calls with and without a key"
    check_authority
    heading "smoke: the example app"
    check_app
    heading "smoke: kill -9 of the leader"
    check_failover
    heading "smoke: the killed node comes back"
    check_rejoin
    print_status
}

# --- load

# The calls of `kvdb bench`: those that most users make, one by one and many in a request.
loads=('--work put' '--work get' '--work mixed --nodes all' '--script transfer' '--script transfer --in-flight 40'
    '--work put --in-flight 40')

end_load() {
    trap '' INT TERM EXIT
    # The nodes write their profiles when they end.
    stop_nodes || true
    rm -rf "$dir"
}

# Requests the RealWorld example, which has routes, modules, JSON and indexes. curl repeats a URL for each number in brackets.
load_app() {
    local api token path request=(curl --silent --show-error --fail --fail-early --noproxy '*' ${ca:+--cacert "$ca"})
    api="$(url 1)/~conduit/api"
    "$bin" bucket create --id conduit --secret-key S --private
    "$bin" push conduit deploy/examples/conduit --key S --yes
    "$bin" secret set conduit JWT_KEY --random --key S
    request+=(--header 'content-type: application/json' --location-trusted)
    token=$("${request[@]}" --data '{"user":{"username":"u","email":"u@example.com","password":"password"}}' "$api/users" \
        | sed 's/.*"token":"\([^"]*\)".*/\1/')
    request+=(--parallel --no-progress-meter)
    "${request[@]}" --header "authorization: Token $token" "$api/articles?n=[1-2000]" \
        --data '{"article":{"title":"A title","description":"About it","body":"Text.","tagList":["a","b"]}}'
    for path in 'articles/a-[1-2000]?n=[1-10]' 'articles?offset=[0-1999]' 'articles?tag=a&n=[1-2000]'; do
        "${request[@]}" "$api/$path"
    done
    # Code that the profile lacks is optimized for size, so queues, locks and limits get requests too.
    for path in 'queues/q[1-5000]/push' 'queues/q[1-5000]/take' 'locks/l[1-5000]/acquire' 'limits/l[1-5000]?limit=9&per=60'; do
        "${request[@]}" --header 'authorization: Bearer S' --data '' "$(url 1)/-/buckets/conduit/$path"
    done
}

# Runs the workload derived from TPC-C, whose driver has no TLS.
load_orders() {
    local step tpcc=(env PYTHONPATH=cluster-tests/bench python3 -m tpcc --small --folder "$dir/rows" --program "$bin")
    "${tpcc[@]}" --help >/dev/null || { say "  no orders and payments: they need Python 3.10"; return; }
    say "  orders and payments"
    for step in write load drive; do "${tpcc[@]}" "$step" --url "$(url "$(leader)")" >/dev/null; done
}

load() {
    local calls
    choose_load
    take_turn release
    start_new end_load choose_tls
    export KVDB_URL KVDB_CA=$ca KVDB_ADMIN_KEY=$admin_key
    KVDB_URL=$(url 1)
    [ -n "$ca" ] || unset KVDB_CA
    say "  an app"
    load_app >/dev/null
    [ -n "$ca" ] || load_orders
    for calls in "${loads[@]}"; do
        say "  $calls"
        # shellcheck disable=SC2086 # several arguments
        "$bin" bench --duration 4 $calls >"$dir/bench.log" 2>&1 || die "$(cat "$dir/bench.log")"
    done
}

# --- main

case "${1:-}" in
    up) up ;;
    binary) need_binary; say "$bin" ;;
    smoke) smoke ;;
    load) load ;;
    status) choose_standing; show_status ;;
    kill-leader) kill_leader_and_show ;;
    stop)
        choose_standing
        stop_nodes || true
        choose_smoke
        stop_nodes || true
        choose_load
        stop_nodes || true
        ;;
    *) sed -n '2,/^$/s/^# \{0,1\}//p' "$0"; exit 2 ;;
esac
