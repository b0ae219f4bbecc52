//! Restores the app of an export. Its scripts were uploaded singly before, with their versions.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use futures::future::try_join_all;
use kvdb_engine::features::apps::api::{AppInfo, AppPush};
use kvdb_engine::features::apps::app_config::AppConfig;
use kvdb_engine::features::indexes::Rules;
use kvdb_engine::features::jobs::api::{JobInfo, PutJob, SchedulerChange};

use crate::cli::apps::upload::Upload;
use crate::cli::client::{Client, retry};
use crate::cli::indexes::builds;
use crate::cli::terminal::error::CliError;
use crate::cli::terminal::io::note;

/// Jobs that are created at once.
const GROUP_JOBS: usize = 32;
/// Explains the interim push, and so the one after it, in `kvdb pushes`. That one keeps the original's message.
const MESSAGE: &str = "start of a restore or an import";

pub(crate) struct ImportedApp<'a> {
    info: AppInfo,
    upload: Upload<'a>,
    client: &'a Client,
    bucket: &'a str,
    /// Jobs that are not created yet; `None` until the bucket is paused.
    jobs: Option<Vec<JobInfo>>,
    /// The number of jobs with references to secrets.
    referring: u64,
}

impl<'a> ImportedApp<'a> {
    pub(crate) fn new(client: &'a Client, bucket: &'a str, info: AppInfo) -> Self {
        // Without `main`, no request runs on a part of the keys.
        let config = AppConfig { callable: info.config.callable.clone(), ..AppConfig::default() };
        let interim = AppPush {
            config,
            message: MESSAGE.to_owned(),
            files: Default::default(),
            ..AppPush::from(&info)
        };
        ImportedApp {
            info,
            upload: Upload::new(client, bucket, None, interim),
            client,
            bucket,
            jobs: None,
            referring: 0,
        }
    }

    pub(crate) fn is_private(&self, script: &str) -> bool {
        self.info.scripts.contains_key(script)
            && self
                .info
                .config
                .callable
                .get(script)
                .is_none_or(|callable| callable.tokens.is_some())
    }

    pub(crate) async fn add_file(&mut self, path: &str, base64: &str) -> Result<(), CliError> {
        let content = BASE64_STANDARD.decode(base64);
        let content = content
            .map_err(|error| CliError::Other(format!("file {path:?} of the export: {error}")))?;
        self.upload
            .add(path, &content, self.info.files.get(path).map(|file| file.content_type.clone()))
            .await
    }

    pub(crate) async fn add_job(&mut self, job: JobInfo) -> Result<(), CliError> {
        // The jobs of a group arrive in any order.
        let conflicts =
            |other: &JobInfo| job.job.queue.is_some() && other.job.queue == job.job.queue;
        if self
            .jobs
            .as_ref()
            .is_none_or(|jobs| jobs.len() >= GROUP_JOBS || jobs.iter().any(conflicts))
        {
            self.flush_jobs().await?;
        }
        self.referring += u64::from(job.job.secrets.is_some());
        self.jobs.get_or_insert_default().push(job);
        Ok(())
    }

    /// The first call pauses the bucket: its jobs may have run in the original.
    async fn flush_jobs(&mut self) -> Result<(), CliError> {
        let ImportedApp { client, bucket, .. } = *self;
        let Some(jobs) = self.jobs.replace(Vec::new()) else {
            let pause = SchedulerChange { paused: true, copy: true, overdue: None };
            return Ok(retry(async || client.change_scheduler(bucket, &pause).await).await?);
        };
        let put = async |job: JobInfo| {
            let (id, job) = (job.id.clone(), PutJob::Exported(job));
            retry(async || client.put_job(bucket, &id, &job).await).await.map_err(CliError::from)
        };
        try_join_all(jobs.into_iter().map(put)).await.map(drop)
    }

    pub(crate) async fn finish(mut self, rules: Rules) -> Result<(), CliError> {
        let AppConfig { jobs, endpoints, .. } = &self.info.config;
        if self.jobs.is_some() || !jobs.is_empty() || !endpoints.is_empty() {
            self.flush_jobs().await?;
            note(
                "warning: the jobs of a copy are paused: once the original has stopped, run `kvdb job resume`",
            );
        }
        if self.referring > 0 {
            note(&format!(
                "warning: jobs that refer to secrets: {}. Wherever they had the text of a secret, they will use its value in the \
                 copy: set the original values to send the same requests",
                self.referring
            ));
        }
        let rules = builds::as_default_rules(&mut self.info.config.indexes, rules);
        self.upload.finish(&AppPush::from(&self.info), Some(rules)).await.map(drop)
    }
}
