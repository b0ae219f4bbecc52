//! Parses the lines of the golden scripts, and prints their results.

use goldenscript::ArgumentConsumer;
use kvdb_rows::kv::{Effect, Record, Table, Write};
use kvdb_rows::mutant::{Mutant, PLANTED};

use super::*;
use crate::access::named_token::NamedToken;
use crate::features::indexes::migration;
use crate::features::jobs::JobId;
use crate::features::jobs::request::{Action, Step};
use crate::features::{indexes, jobs};
use crate::golden::arguments::{next, operation_of};
use crate::golden::display::show_name;
use crate::golden::{ScriptResult, run_directory};
use crate::operations::hosts::HostName;
use crate::outbound::exchange;
use crate::policy;
use crate::script::CallKind;

#[test]
fn scripts() {
    let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/eval/testscripts");
    run_directory(directory, || Runner { leader: Leader::new(), suspended: None });
}

#[test]
fn the_scripts_catch_planted_bugs() {
    for (mutant, script) in [
        (Mutant::NoRollback, include_str!("../testscripts/call_rolls_back")),
        (Mutant::NoRollback, include_str!("../testscripts/jobs")),
        (Mutant::OverlayNotRead, include_str!("../testscripts/call_is_one_command")),
    ] {
        PLANTED.set(Some(mutant));
        let output =
            goldenscript::generate(&mut Runner { leader: Leader::new(), suspended: None }, script);
        assert_ne!(output.unwrap_or_default(), script, "{mutant:?}");
    }
}

struct Runner {
    leader: Leader,
    suspended: Option<(Request, Suspension)>,
}

impl goldenscript::Runner for Runner {
    type Command = goldenscript::Command;

    fn run(&mut self, command: &Self::Command, _: &goldenscript::Context) -> ScriptResult<String> {
        let mut args = command.consume_args();
        let applies = args.take_key("apply").is_none();
        let request = match command.name.as_str() {
            "wait" => {
                self.leader.now += next(&mut args)?.parse::<u64>()?;
                return Ok(String::new());
            }
            "resume" => {
                let (mut request, work) = self.suspended.take().ok_or("no call is suspended")?;
                resume(&mut request, work, next(&mut args).unwrap_or_default());
                request
            }
            verb => self.request(verb, &mut args)?,
        };
        args.reject_next()?;
        let evaluation = self.leader.evaluate(&request);
        if applies {
            self.leader.apply();
        }
        let text = show(&evaluation);
        if let Output::Suspended(work) = evaluation.output {
            self.suspended = Some((request, work));
        }
        Ok(text)
    }
}

impl Runner {
    fn request(&self, verb: &str, args: &mut ArgumentConsumer) -> ScriptResult<Request> {
        let (credential, key) =
            (Credential::new(args.take_key("as").unwrap_or("s")), args.take_key("key"));
        let kind = self.kind(verb, args, credential.clone())?;
        let (digested, headers) = match &kind {
            BucketRequest::Run(call, _) => {
                (format!("{} {:?}", call.name, call.request.body), call.request.headers.clone())
            }
            other => (format!("{other:?}"), Arc::default()),
        };
        let key = key.map(|key| {
            IdempotencyKey::new(key.as_bytes(), Sha256::digest(digested).into(), &credential)
        });
        Ok(self.leader.request(kind, key.transpose()?.map(|key| key.with_headers(&headers))))
    }

    fn kind(
        &self,
        verb: &str,
        args: &mut ArgumentConsumer,
        credential: Credential,
    ) -> ScriptResult<BucketRequest> {
        let bucket = BucketName::parse("b")?;
        Ok(match verb {
            "run" => BucketRequest::Run(call(next(args)?, http_request(args)), credential),
            "create" => {
                let policy =
                    PolicyPatch { secret_key: Some("s".to_owned()), ..PolicyPatch::default() };
                BucketRequest::CreateBucket(BucketName::parse(next(args)?)?, policy.into())
            }
            "secret-key" => {
                let secret_key = Some(next(args)?.to_owned());
                BucketRequest::ReplaceSecretKey(Box::new(PolicyPatch {
                    secret_key,
                    ..PolicyPatch::default()
                }))
            }
            "bind" => BucketRequest::BindHost(HostName::parse(next(args)?)?, Some(bucket)),
            "cluster-token" => BucketRequest::CreateClusterToken(Box::new(NamedToken {
                name: next(args)?.to_owned(),
                permissions: "monitor".to_owned(),
                prefix: String::new(),
                ttl: 60,
                secret: policy::KeyHash::of("secret")?,
            })),
            "revoke" => BucketRequest::RevokeClusterToken(next(args)?.to_owned()),
            "cancel" => BucketRequest::ChangeJobs(Box::new(jobs::Change::Cancel(JobId::parse(
                next(args)?,
            )?))),
            "job" | "settle" => BucketRequest::Step(Box::new(self.job_step(args)?)),
            "build" => BucketRequest::BuildIndex(1, Arc::default()),
            "migrate" => {
                let call = call(next(args)?, HttpRequest::default());
                BucketRequest::MigrateKey(call.of_kind(CallKind::Migration), Arc::default())
            }
            "tick" => BucketRequest::Maintenance(Maintenance::Tick { until: self.leader.now }),
            "sweep" => {
                BucketRequest::Maintenance(Maintenance::Sweep { rows: next(args)?.parse()? })
            }
            "version" => {
                BucketRequest::Maintenance(Maintenance::RaiseVersion(next(args)?.parse()?))
            }
            "restore" => {
                let step = crate::features::moves::Step::RestoreTo {
                    id: 1,
                    epoch: 0,
                    point: kvdb_rows::kv::placement::Point { revision: 1, digest: 0 },
                };
                BucketRequest::Place(Box::new(PlacingRequest {
                    name: bucket,
                    step,
                    cluster: CLUSTER.to_owned(),
                }))
            }
            _ => BucketRequest::Operation(operation(verb, args)?, credential, None),
        })
    }

    fn job_step(&self, args: &mut ArgumentConsumer) -> ScriptResult<Step> {
        let id = JobId::parse(next(args)?)?;
        let job = jobs::read(&mut self.leader.read(), &id)?.ok_or("no such job")?;
        let version = args.take_key("version").map_or(Ok(job.version), str::parse)?;
        let action = match next(args) {
            Ok(status) => {
                Action::Settle(exchange::Response { status: status.parse()?, ..Default::default() })
            }
            Err(_) => Action::of(&id, job, &Arc::default()),
        };
        Ok(Step { id, version, cluster: CLUSTER.into(), action })
    }
}

fn operation(verb: &str, args: &mut ArgumentConsumer) -> ScriptResult<Operation> {
    Ok(match verb {
        "drop" => Operation::DeleteBucket,
        "policy" => {
            let max_keys = args.take_key("max_keys").map(str::parse).transpose()?;
            Operation::ChangePolicy(Box::new(PolicyPatch { max_keys, ..PolicyPatch::default() }))
        }
        "index" => {
            let name = indexes::IndexName::parse(next(args)?)?;
            Operation::ChangeIndex(Box::new(indexes::Change::Create(
                name,
                serde_json::from_str(next(args)?)?,
            )))
        }
        "migration" => {
            let (script, prefix) = (name(next(args)?), next(args)?.to_owned());
            Operation::Migrate(
                script,
                Some(Box::new(migration::Start { prefix, again: false, restore: None })),
            )
        }
        _ => operation_of(verb, args)?,
    })
}

fn http_request(args: &mut ArgumentConsumer) -> HttpRequest {
    let body = args.take_key("body").unwrap_or_default().to_owned();
    let names = ["x-timestamp", "x-signature", "x-user", "x-attempt"].into_iter();
    let mut headers: Vec<_> =
        names.filter_map(|name| Some((name.to_owned(), args.take_key(name)?.to_owned()))).collect();
    if let Some(key) = args.take_key("signed") {
        let key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, key.as_bytes());
        let mac = ring::hmac::sign(&key, format!("{}{body}", headers[0].1).as_bytes());
        headers.push(("x-signature".to_owned(), hex::encode(mac)));
    }
    HttpRequest {
        method: "POST".into(),
        headers: headers.iter().map(|(name, value)| (name.into(), value.into())).collect(),
        body: body.into(),
        ..HttpRequest::default()
    }
}

fn show(Evaluation { output, step, wake, .. }: &Evaluation) -> String {
    let response = |result: &CallResult| match result {
        Ok(_) if *step != StepResult::Skipped => format!("{step:?}"),
        Ok(response) => {
            let replayed = if response.idempotency_replayed { " replayed" } else { "" };
            format!(
                "{} {:?} at revision {}{replayed}",
                response.status,
                String::from_utf8_lossy(&response.body),
                response.revision
            )
        }
        Err(failure) => format!("error: {}", failure.error),
    };
    let text = match output {
        Output::Wrote(written, result) => {
            format!("{}\n  command: {}", response(result), show_effect(&written.command.effect))
        }
        Output::Read(result) => response(result),
        Output::Refused(error) => format!("rejected: {error}"),
        Output::Suspended(Suspension::Fetch(fetch)) => {
            format!("waits for a fetch of {}", fetch.send.request.path)
        }
        Output::Suspended(Suspension::Password(_)) => "waits for a password hash".to_owned(),
        Output::Suspended(Suspension::Digest) => "waits for a slow digest".to_owned(),
    };
    let tasks = [
        (wake.sweep_at.is_some(), "sweep"),
        (wake.jobs.is_some(), "jobs"),
        (wake.backfill, "backfill"),
        (wake.all, "all"),
    ];
    let woken = tasks.iter().filter(|(is_woken, _)| *is_woken);
    woken.fold(text, |text, (_, task)| format!("{text}; wakes {task}")) + "\n"
}

fn show_effect(effect: &Effect) -> String {
    let show_write = |Write { row, value }: &Write| match (row.table, value) {
        (Table::Key, Some(value)) => {
            let record: Record = kvdb_rows::encoding::decode("record", value).unwrap();
            format!("{}={}", show_name(row), record.value.escape_ascii())
        }
        (Table::Key, None) => format!("-{}", show_name(row)),
        (table, _) => format!("{}{table:?}", if value.is_some() { '+' } else { '-' }),
    };
    let (verb, writes) = match effect {
        Effect::Write(writes) => ("write", writes),
        Effect::Sweep(writes) => ("sweep", writes),
        Effect::ResetTime(writes) => ("reset time", writes),
        Effect::CreateBucket { directory, .. } => ("create bucket", directory),
        Effect::DeleteBucket { directory } => ("delete bucket", directory),
        Effect::Place(placing) => ("place", &placing.writes),
        Effect::Receive { .. } => ("receive bucket", &Vec::new()),
    };
    format!("{verb} [{}]", writes.iter().map(show_write).collect::<Vec<_>>().join(" "))
}
