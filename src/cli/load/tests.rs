//! Files as they are published. A comment names the report against another product that suggested a case.

use std::io::{Seek, Write};

use clap::Parser;

use super::input::{Batches, Input, parse};
use super::json;
use super::rows::{Layout, RECORD_BYTES_MAX, Row, Sink};
use super::template::Template;

#[derive(Parser)]
struct Options {
    #[command(flatten)]
    layout: Layout,
}

struct Lines(Vec<String>);

impl Sink for Lines {
    fn row(&mut self, row: Row) -> Result<(), String> {
        self.0.push(row.describe().replace('`', ""));
        Ok(())
    }

    fn remark(&mut self, _: &'static str) {}
}

fn load(options: &str, text: &str) -> Result<String, String> {
    let options = Options::try_parse_from(format!("load {options}").split_whitespace()).unwrap();
    let (mut file, mut lines) = (tempfile::tempfile().unwrap(), Lines(Vec::new()));
    file.write_all(text.as_bytes()).unwrap();
    file.rewind().unwrap();
    parse(file, &options.layout, &mut lines)?;
    Ok(lines.0.join("; "))
}

#[test]
fn a_template_joins_fields_and_numbers() {
    for (options, text, expected) in [
        // dat-ecosystem/dat#372
        ("{b}:{a}", "a,b\n1,2", r#"2:1 = {"a":"1","b":"2"}"#),
        // arangodb/arangodb#16337
        ("{1}-{2}-{#} --no-header --value-field 2", "a,b\nc,d", "a-b-1 = b; c-d-2 = d"),
        ("{###} --value-field b", "Title,\na,b\n1,x\n\n2,y", "001 = x; 002 = y"),
        ("{{{#}}}", "a,value\n1,2", r#"{1} = {"a":"1","value":"2"}"#),
        ("{a.b}:{c.d} --value-field v", r#"[{"a":{"b":1.50},"c.d":"x","v":2}]"#, "1.50:x = 2"),
        (r#"{"a.b".1.c} --value-field v"#, r#"[{"a.b":[0,{"c":"x"}],"v":2}]"#, "x = 2"),
    ] {
        assert_eq!(load(&format!("--key-template {options}"), text).unwrap(), expected);
    }
    for text in ["id", "{id", "{}", "{a}}"] {
        assert!(Template::parse(text).is_err(), "{text}");
    }
}

/// Any order (tilemill-project/tilemill#701), foreign members (orbisgis/h2gis#853), and every record (locationtech/geogig#380).
#[test]
fn wrapped_records_are_found_among_members_of_any_size() {
    let text = r#"{"x":"LARGE","a":{"b":[["k",1],["l",2]],"type":{"b":[]}}}"#;
    let text = text.replace("LARGE", &"x".repeat(RECORD_BYTES_MAX));
    assert_eq!(load("--records a.b", &text).unwrap(), "k = 1; l = 2");
}

#[test]
fn numbers_keep_their_digits() {
    for (cell, json) in [
        ("+2.0", "2.0"),                        // mholt/PapaParse#282
        ("9.999999974e-07", "9.999999974e-07"), // calpaterson/csvbase#55
        ("2.399700E+01", "2.399700E+01"),       // binjr/binjr#137
        ("18446744073709551557", "18446744073709551557"),
        ("-.5", "-0.5"),
        ("NA", "null"),
        ("", "null"),
    ] {
        let loaded = load("--number n --null NA", &format!("key,n\n01,{cell}")).unwrap();
        assert_eq!(loaded, format!(r#"01 = {{"key":"01","n":{json}}}"#));
    }
}

#[test]
fn comments_optional_cells_and_decimal_commas_are_read() {
    let table =
        "# codes,\t\"names\n".repeat(30) + "AD\tAndorra\n# more\r\nAE\t\"Emi\n#rates\"\tnote\n#";
    let loaded = load(
        "--format csv --no-header --delimiter tab --comment # --columns 3 --value-field 2",
        &table,
    )
    .unwrap();
    assert!(loaded.starts_with("AD = Andorra; AE = Emi") && loaded.ends_with("#rates"), "{loaded}");
    assert_eq!(
        load("--comment # --number value --decimal-comma", "#key;x\nkey;value\na;12,5\nb;-,5")
            .unwrap(),
        "a = 12.5; b = -0.5"
    );
}

#[test]
fn a_rejection_names_the_remedy() {
    for (options, text, expected) in [
        ("--no-header --delimiter tab", "# codes\nAD\tAndorra", "--comment"),
        ("--comment # --number n", "# a\nkey;n\n# b\na;12,5", "line 4"),
        ("--number n", "key;n\na;12,5", "--decimal-comma"),
        ("--number n --decimal-comma", "key;n\na;1.234", "thousands"),
        ("--number n", "key,n\na,00601", "leading zeros"), // simonw/csvs-to-sqlite#62
        ("--number n", "key,n\na,101E010031", "omit --number"), // FlatFilers/csvjson-app#84
        ("--number n", "key,n\na,NaN", "--null"),          // emer/etable#18
        ("--number n", "key|n\na|2,334.01", "not a number"), // pandas-dev/pandas#4598
        ("--number n", "key,n\na,123456789012345678901", "64 bits"),
        ("--number m", "key,n\na,1", "`n` with --number"),
        ("", "a,b\n1,2", "--key-template"),
        ("--key-field a.b", r#"[{"a":{"b":1}}]"#, "--key-template"),
        ("--key-template {a.c}", r#"[{"a":{"b":1}}]"#, "`b` with --key-template"),
        ("--key-field id", r#"{"features":[]}"#, "--records"),
        ("--records rows", r#"{"features":[]}"#, "among `features`"),
        ("--records a", r#"{"a":[["k",1]]"#, "incomplete"),
    ] {
        let problem = load(options, text).unwrap_err();
        assert!(problem.contains(expected), "{problem}");
    }
}

/// A buffer of one byte holds no record, so the stream reads them all.
#[test]
fn json_gives_the_same_rows_and_errors_with_any_buffer() {
    let read = |format: &str, text: &[u8], buffer| {
        let options = Options::try_parse_from(["load", "--format", format]).unwrap();
        let (format, mut lines) = (options.layout.format.unwrap(), Lines(Vec::new()));
        let result = json::parse(text, buffer, format, &options.layout, &mut lines);
        (lines.0, result)
    };
    let records = [r#"{"key":"a","value":1}"#, "[\"é\",\n[2]]", r#" {"value":"]", "key":3}"#];
    let encoded = [r#"{"key":"YQ==","value":"Yg==","flags":0}"#; 3].join(",\n");
    for (format, text) in [
        ("json", format!("[{}]", records.join(","))),
        ("json", format!("[\r\n{}\r\n]\r\n", records.join(" ,\r\n"))),
        ("jsonl", records.join("\n")),
        ("etcd", format!(r#"{{"kvs":[{encoded}],"count":3}}"#)),
        ("consul", format!("[{encoded}]")),
        ("cloudflare", format!("[{}]", [records[0]; 3].join(","))),
    ] {
        let text = text.as_bytes();
        let (rows, result) = read(format, text, 1);
        assert_eq!((rows.len(), result), (3, Ok(())), "{format}");
        for at in 0..text.len() {
            let with = |bytes: &[u8]| [&text[..at], bytes, &text[at + 1..]].concat();
            let changed = [&b""[..], b",", b"]", b"\n", b"\x0c", b"\xff", b"1"].map(with);
            for text in changed.iter().map(Vec::as_slice).chain([&text[..at], text]) {
                for buffer in [40, 1000] {
                    let shown = text.escape_ascii();
                    assert_eq!(read(format, text, buffer), read(format, text, 1), "{shown}");
                }
            }
        }
    }
}

#[test]
fn a_bare_value_is_rejected_with_its_own_line() {
    for value in ["null", "7", "true", "\"text\""] {
        for (format, text) in [
            ("jsonl", format!("[\"a\",1]\n{value}\n")),
            ("jsonl", format!("[\"a\",1]\r\n{value}\r\n")),
            ("json", format!("[[\"a\",1],\n{value}\n]")),
        ] {
            let error = load(&format!("--format {format}"), &text).unwrap_err();
            assert!(error.starts_with("line 2: a record is"), "{text}: {error}");
        }
    }
}

/// More rows than a pass reads ahead.
const MANY: usize = 4000;

/// A file in each general format, whose values are filled with a letter.
fn large_files(letter: &str) -> [String; 3] {
    let value = letter.repeat(1000);
    let rows = |row: &dyn Fn(usize) -> String| (0..MANY).map(row).collect::<Vec<_>>();
    let pairs = rows(&|key| format!(r#"{{"key":"{key}","value":"{value}"}}"#));
    let cells = rows(&|key| format!("{key},{value}\n"));
    [format!("key,value\n{}", cells.concat()), pairs.join("\n"), format!("[{}]", pairs.join(","))]
}

fn open(file: &tempfile::NamedTempFile, text: &str) -> Input {
    std::fs::write(file, text).unwrap();
    Input::open(file.path().to_str().unwrap(), &Options::parse_from(["load"]).layout).unwrap()
}

/// Reads a pass to its end, and returns its keys.
async fn rest_of(mut batches: Batches<'_>) -> Result<Vec<usize>, String> {
    let mut keys = Vec::new();
    while let Some(rows) = batches.next().await {
        keys.extend(
            rows.iter().map(|row| str::from_utf8(&row.key).unwrap().parse::<usize>().unwrap()),
        );
    }
    batches.finish().await.map(|_| keys).map_err(|error| error.to_string())
}

#[tokio::test]
async fn a_pass_that_still_runs_takes_no_bytes_from_the_next() {
    for text in large_files("a") {
        let file = tempfile::NamedTempFile::new().unwrap();
        let input = open(&file, &text);
        let (mut earlier, all) = (input.read(false).unwrap(), Vec::from_iter(0..MANY));
        let taken = earlier.next().await.unwrap().len();
        let (rest, later) = tokio::join!(rest_of(earlier), rest_of(input.read(false).unwrap()));
        assert!(rest.unwrap() == all.split_at(taken).1 && later.unwrap() == all, "{text:.20}");
    }
}

#[tokio::test]
async fn a_pass_fails_if_the_file_is_not_the_one_that_was_checked() {
    let ([csv, lines, array], [other, ..]) = (large_files("a"), large_files("b"));
    let shorter = lines.rsplit_once('\n').unwrap().0;
    for (checked, later, is_same) in [
        (&csv, other.as_str(), false),
        (&csv, &format!("{csv}7,more\n"), false),
        (&lines, shorter, false),
        (&lines, "", false),
        (&array, &array, true),
    ] {
        let file = tempfile::NamedTempFile::new().unwrap();
        let input = open(&file, checked);
        rest_of(input.read(true).unwrap()).await.unwrap();
        std::fs::write(&file, later).unwrap();
        match rest_of(input.read(false).unwrap()).await {
            Ok(keys) => assert!(is_same && keys.len() == MANY, "{later:.20}"),
            Err(error) => {
                assert!(!is_same && error.ends_with("it has changed meanwhile"), "{error}")
            }
        }
    }
}
