//! Integers beyond 2^53, which no number of Luau can hold.

use super::*;

/// `n`, an integer beyond 2^53, and `m`, the next one.
const TWO: &str =
    "local n, m = kvdb.json.decode('702740689846272002'), kvdb.json.decode('702740689846272003') ";

#[track_caller]
fn shows(pairs: &[(&str, &str)]) {
    for (expression, printed) in pairs {
        let source = format!("{TWO} kvdb.print({expression})");
        assert_eq!(world().prints(&source), *printed, "{expression}");
    }
}

#[test]
fn equal_integers_are_one_key() {
    shows(&[
        ("({[n] = 'found'})[kvdb.json.decode('702740689846272002')]", "found"),
        ("({[n] = 'found'})[m - 1]", "found"),
        ("({[n] = 'found'})[m]", "nil"),
        ("rawequal(n, m - 1), n == m, n ~= m", "truefalsetrue"),
        ("table.find({1, m, n}, m - 1)", "3"),
        ("(kvdb.json.encode({[n] = 1}))", "{\"702740689846272002\":1}"),
    ]);
    // Also after the first one was garbage.
    let source = "local t = {} for i = 1, 20000 do t[kvdb.json.decode('702740689846272' .. i % 100 + 100)] = i end
        local count = 0 for _ in pairs(t) do count += 1 end kvdb.print(count)";
    assert_eq!(world().prints(source), "100");
}

#[test]
fn arithmetic_is_exact() {
    shows(&[
        (
            "n * 2, ' ', -n, ' ', 2 * -n",
            "1405481379692544004 -702740689846272002 -1405481379692544004",
        ),
        ("n % 10, n % 4096, n % -10, -n % 10", "22-88"),
        (
            "n // 4194304, ' ', -n // 10, ' ', n // -10",
            "167546436750 -70274068984627201 -70274068984627201",
        ),
        ("n - m, m - n", "-11"),
    ]);
    for source in ["n * n", "n % 0", "n // 0", "n * 0.5", "n / 2", "n ^ 2", "n + 'x'"] {
        world().fails(&format!("{TWO} return {source}"));
    }
}

#[test]
fn functions_for_numbers_are_exact() {
    shows(&[
        (
            "math.max(1, n, m, 2.5), ' ', math.min(n, m), ' ', math.min(n, 7, m)",
            "702740689846272003 702740689846272002 7",
        ),
        ("math.max(n, math.huge), math.min(n, -math.huge)", "inf-inf"),
        (
            "math.abs(-n) == n, math.floor(n) == n, math.ceil(n) == n, math.round(n) == n",
            "truetruetruetrue",
        ),
        ("math.sign(-n), math.sign(n), math.sign(n - m)", "-11-1"),
        ("math.clamp(n, 1, 10), ' ', math.clamp(5, n, m)", "10 702740689846272002"),
        ("math.fmod(n, 10), math.fmod(-n, 10), math.fmod(7, n)", "2-27"),
        (
            "math.isfinite(n), math.isnan(n), math.isinf(n), (math.modf(n))",
            "truefalsefalse702740689846272002",
        ),
        (
            "tonumber(n), ' ', tonumber(tostring(n)), ' ', tostring(n)",
            "702740689846272002 702740689846272000 702740689846272002",
        ),
        ("tonumber('5'), tonumber('ff', 16), tonumber('x'), tonumber(nil)", "5255nilnil"),
        (
            "string.format('%d|%s|%5d|%%|%.0f|%x|%*', n, n, 3, n, n, n)",
            "702740689846272002|702740689846272002|    3|%|702740689846272002|9c0a2ef23800002|702740689846272002",
        ),
        ("('%020d'):format(n)", "00702740689846272002"),
        (
            "table.concat({1, n, 'x'}, ','), ' ', table.concat({n, m}, ' ', 2, 2)",
            "1,702740689846272002,x 702740689846272003",
        ),
        (
            "kvdb.compare(n, m), kvdb.compare(n, 10), kvdb.compare(10, n), kvdb.compare(2, 2)",
            "-11-10",
        ),
        ("kvdb.compare(n, 1e300), kvdb.compare(n, -0.5), kvdb.compare(0.5, 0.25)", "-111"),
    ]);
    let last =
        "local max = kvdb.json.decode('9223372036854775807') kvdb.print(kvdb.compare(max, 2^65))";
    assert_eq!(world().prints(last), "-1");
    let sorted = "local t = {m, 3, n, 2.5, -1} table.sort(t) kvdb.print(table.concat(t, ' '))";
    assert_eq!(
        world().prints(&format!("{TWO} {sorted}")),
        "-1 2.5 3 702740689846272002 702740689846272003"
    );
    let long =
        "local t = {} for i = 1, 50 do t[i] = if i % 2 == 0 then n - i else i end table.sort(t)
        kvdb.print(t[1], ' ', t[25], ' ', t[26], ' ', t[50])";
    assert_eq!(
        world().prints(&format!("{TWO} {long}")),
        "1 49 702740689846271952 702740689846272000"
    );
    for bad in ["kvdb.compare(1, 'x')", "kvdb.compare(1)", "kvdb.compare(0/0, 1)"] {
        world().fails(bad);
    }
}

#[test]
fn an_error_names_what_to_do() {
    for (expression, hint) in [
        ("n > 10", "attempt to compare number < int64: use `kvdb.compare(a, b) < 0`"),
        ("10 <= n", "attempt to compare number <= int64: use `kvdb.compare(a, b) < 0`"),
        ("n / 2", "(div) on int64 and number: `tostring(n)` has all digits, "),
        ("math.sqrt(n)", "(number expected, got int64): `tostring(n)` has all digits, "),
        ("string.sub(n, 1, 2)", "(string expected, got int64): `tostring(n)` has all digits, "),
    ] {
        let message = world().fails(&format!("{TWO}\n\nreturn {expression}"));
        assert!(message.starts_with("script `test` line 3: "), "{message}");
        assert!(message.contains(hint), "{message}");
        // The same if the script catches the error, and only once if it raises it again.
        let caught = format!(
            "{TWO} local f = function() return {expression} end
            local _, e = pcall(function() local _, e = pcall(f) error(e, 0) end) kvdb.print(e)"
        );
        let caught = world().prints(&caught);
        assert_eq!(caught.matches(hint).count(), 1, "{caught}");
    }
}
