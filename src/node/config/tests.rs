//! Sources of options, the checks, and the reference.

use super::check::is_base_url;
use super::options::MEANINGS;
use super::*;

fn with_data() -> Options {
    Options { data: Some("/d".into()), ..Options::default() }
}

fn mistakes(options: Options) -> Vec<String> {
    match Config::settle(options, Options::default()) {
        Ok(_) => vec![],
        Err(error) => error.to_string().lines().map(str::to_owned).collect(),
    }
}

#[test]
fn only_the_data_directory_is_required() {
    let config = Config::settle(with_data(), Options::default()).unwrap();
    assert_eq!(config.node_id, OwnId::Given(1));
    assert_eq!(config.advertise(), "http://127.0.0.1:7400");
    assert_eq!(config.peer_advertise(), "127.0.0.1:7401");
    assert_eq!(config.value_bytes_max, 1_048_576);
    assert!(config.join().is_empty());
}

#[test]
fn flags_come_before_the_file_and_the_file_before_defaults() {
    let file = Options::parse("node-id = 7\nlisten = \"127.0.0.1:1\"\njoin = \"a:1, b:2\"\n");
    let flags = Options { node_id: Some(OwnId::Given(9)), ..Options::default() };
    let options = flags.over(file.unwrap());
    assert_eq!(options.node_id, Some(OwnId::Given(9)));
    assert_eq!(options.listen.as_deref(), Some("127.0.0.1:1"));
    assert_eq!(options.join, Some(Addresses(vec!["a:1".into(), "b:2".into()])));
    assert_eq!(Config::from(options).heartbeat_ms, 100);
}

#[test]
fn an_unknown_option_in_the_file_is_refused() {
    let error = Options::parse("node-ids = 7").unwrap_err().to_string();
    assert!(error.contains("node-ids"), "{error}");
    assert!(Options::parse("create-buckets = \"nobody\"").is_err());
}

#[test]
fn all_mistakes_are_reported_at_once() {
    let options = Options {
        node_id: Some(OwnId::Given(0)),
        listen: Some("here".into()),
        advertise: Some("http://x:1/".into()),
        heartbeat_ms: Some(500),
        value_bytes_max: Some(0),
        join: Some(Addresses(vec!["a:1".into()])),
        create_buckets: Some(CreateBuckets::Admin),
        log: Some("kvdb=loud".into()),
        ..Options::default()
    };
    let found = mistakes(options);
    for flag in [
        "--data",
        "--node-id 0",
        "--listen `here`",
        "--advertise",
        "--election-ms 800: choose from 1500",
        "--value-bytes-max 0",
        "--join needs --cluster-secret",
        "--join does not name this node",
        "--create-buckets admin",
        "--log `kvdb=loud`",
    ] {
        assert!(found.iter().any(|line| line.starts_with(flag)), "{flag} in {found:#?}");
    }
    assert_eq!(found.len(), 10, "{found:#?}");
}

#[test]
fn an_address_that_nobody_can_reach_is_not_advertised() {
    let options = Options {
        listen: Some("0.0.0.0:7400".into()),
        peer_listen: Some("[::]:7401".into()),
        join: Some(Addresses(vec!["[::]:7401".into()])),
        cluster_secret: Some("s".parse().unwrap()),
        ..with_data()
    };
    assert_eq!(mistakes(options.clone()).len(), 2);
    let alone = Options { join: None, ..options };
    assert!(mistakes(alone).is_empty());
}

#[test]
fn a_base_url_is_scheme_host_and_port() {
    for good in ["http://a:1", "https://kv.example.com", "http://[::1]:7400"] {
        assert!(is_base_url(good), "{good}");
    }
    for bad in ["a:1", "ftp://a", "http://a/", "http://a/b", "http://a?x", "http://u@a", ""] {
        assert!(!is_base_url(bad), "{bad}");
    }
}

#[test]
fn the_reference_can_be_read_back_and_has_no_secrets() {
    let options = Options { admin_key: Some("hunter2".parse().unwrap()), ..with_data() };
    let config = Config::settle(options, Options::default()).unwrap();
    let text = config.reference().unwrap();
    assert!(!text.contains("hunter2") && !format!("{config:?}").contains("hunter2"));
    let back = Config::from(Options::parse(&text).unwrap());
    assert_eq!(back, Config { admin_key: None, ..config });
    assert!(text.contains("# Environment: KVDB_SCRIPT_TIME_MS\nscript-time-ms = 1000\n"));
    assert!(text.contains("# - admin: Clients that send the admin key\n# Environment: "), "{text}");
}

#[test]
fn the_reference_survives_a_limit_beyond_the_integers_of_toml() {
    let options = Options { script_fuel: Some(u64::MAX), watches_max: Some(7), ..with_data() };
    let config = Config::settle(options, Options::default()).unwrap();
    let back = Config::from(Options::parse(&config.reference().unwrap()).unwrap());
    assert_eq!(back, Config { script_fuel: i64::MAX.cast_unsigned(), ..config });
}

#[test]
fn the_slow_lane_grows_with_the_processors_and_not_beyond() {
    let processors = std::thread::available_parallelism().unwrap().get();
    for (threads, slow) in [(1, 8), (processors, processors.max(8)), (1000, processors.max(8))] {
        let options = Options { executor_threads: Some(threads), ..with_data() };
        let config = Config::settle(options, Options::default()).unwrap();
        assert_eq!(config.slow_scripts_max(), slow, "{threads} threads");
    }
}

/// `make reference` writes the file. Its number of threads is fixed, because the default differs by machine.
#[test]
fn deploy_has_the_current_reference() {
    let options = Options {
        data: Some("/var/lib/kvdb".into()),
        executor_threads: Some(4),
        ..Options::default()
    };
    let text = Config::settle(options, Options::default()).unwrap().reference().unwrap();
    let comment = |line: &str| match line.strip_suffix(" is not set") {
        Some(name) => format!("{name} = …"),
        None if line.starts_with(['#']) || line.starts_with("data = ") || line.is_empty() => {
            line.to_owned()
        }
        None => format!("# {line}"),
    };
    let expected: Vec<_> = text.trim_end().lines().map(comment).collect();
    let file = include_str!("../../../deploy/kvdb.toml");
    let (_, entries) = file.split_once("\n\n").unwrap();
    assert_eq!(entries.lines().collect::<Vec<_>>(), expected, "run `make reference`");
}

#[test]
fn every_option_has_its_variable_and_names_its_default() {
    for (field, env, meaning) in MEANINGS {
        assert_eq!(format!("KVDB_{}", field.to_uppercase()), *env);
        assert!(meaning.contains("Default: ") || meaning.contains("Required"), "{field}");
    }
}
