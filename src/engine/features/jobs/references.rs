//! Keeps the values of secrets out of the descriptions of jobs.
//!
//! A script may put a secret into a request or into arguments, and a receiver may quote one. The API and exports show a
//! *reference* in its place: `${NAME:FORM:MARKER}`. The marker is random, and the description names it in `secrets`, so no
//! user's text can pass for a reference. A job that is created from such a description keeps its references, and each
//! attempt replaces them with the current values.

use std::collections::BTreeMap;

use bytes::Bytes;
use kvdb_rows::error::{Error, Result};
use memchr::memmem;

use super::change::check_targets;
use super::model::{Job, JobId, Work};
use super::spec::{JobInfo, JobSpec, Json};
use crate::outbound::endpoint::OutboundEndpoint;
use crate::outbound::exchange::{Response, Send};
use crate::outbound::request::{decode_body, encode_body};
use crate::secrets;
use crate::secrets::Form;
use crate::secrets::mask::Secrets;
use crate::secrets::placeholders::Placeholders;
use crate::transaction::Transaction;

/// Changes one text of a job. The form is that in which the text would most likely spell a secret.
pub type MapText<'m> = dyn FnMut(&[u8], Form) -> Result<Vec<u8>> + 'm;

/// Describes a job without the values of secrets. `fresh` is a random marker, for a job that has none.
pub fn describe(id: &JobId, job: Job, secrets: &[(Bytes, Bytes)], fresh: &str) -> Result<JobInfo> {
    let mut info =
        mask_error(JobInfo::new(id, job), &secrets.iter().map(|(_, value)| value).collect());
    let (marker, mut has_any) =
        (info.job.secrets.clone().unwrap_or_else(|| fresh.to_owned()), false);
    map_texts(&mut info.job, &mut |text, likely| {
        let mut text = text.to_vec();
        for (name, value) in secrets {
            for form in [likely].into_iter().chain(Form::ALL) {
                let reference = reference(&String::from_utf8_lossy(name), form, &marker);
                has_any |= replace(&mut text, &form.encode(value), reference.as_bytes());
            }
        }
        Ok(text)
    })?;
    info.job.secrets = info.job.secrets.or(has_any.then_some(marker));
    Ok(info)
}

fn reference(name: &str, form: Form, marker: &str) -> String {
    format!("${{{name}:{}:{marker}}}", word(form))
}

impl Placeholders {
    /// Replaces those in a job's request and arguments.
    pub fn turn_into_references(&self, spec: &mut JobSpec) -> Result<()> {
        if self.names.is_empty() {
            return Ok(());
        }
        spec.request =
            spec.request.take().map(|request| request.build().map(Into::into)).transpose()?;
        let mut has_any = false;
        map_texts(spec, &mut |text, form| {
            let mut text = text.to_vec();
            for name in &self.names {
                let reference = reference(name, form, &self.marker);
                has_any |= replace(&mut text, self.text(name).as_bytes(), reference.as_bytes());
            }
            Ok(text)
        })?;
        spec.secrets = has_any.then(|| self.marker.clone());
        Ok(())
    }
}

/// Builds a request that is sent without a job, with the values of the secrets that it refers to.
pub fn immediate_send(txn: &mut Transaction, spec: &JobSpec, key: &str) -> Result<Send> {
    let work = spec.work(key)?.with_marker(spec.marker()?);
    check_targets(txn, &work)?;
    into_send(resolve(txn, work)?)
}

/// Masks a job's error, which may be stored with a secret in it.
pub fn mask_error(mut info: JobInfo, secrets: &Secrets) -> JobInfo {
    info.error.iter_mut().for_each(|error| secrets.mask_text(error));
    info
}

/// Replaces the references in a job's work with the current values.
pub fn resolve(txn: &mut Transaction, work: Work) -> Result<Work> {
    let Some(marker) = work.marker().map(str::to_owned) else { return Ok(work) };
    let mut spec = JobSpec { secrets: None, ..JobSpec::of_work(work) };
    map_texts(&mut spec, &mut |text, _| {
        let mut text = text.to_vec();
        for form in Form::ALL {
            let end = format!(":{}:{marker}}}", word(form));
            let name_before = |text: &[u8]| {
                let before = text.get(..memmem::find(text, end.as_bytes())?)?;
                String::from_utf8(before.get(memmem::rfind(before, b"${")? + 2..)?.to_vec()).ok()
            };
            // Each round replaces all references to one secret. A value that is itself a reference must not go on for ever.
            for _ in 0..=crate::values::limits::SECRETS_MAX {
                let Some(name) = name_before(&text) else { break };
                let value = form.encode(&secrets::require(txn, &name)?);
                replace(&mut text, format!("${{{name}{end}").as_bytes(), &value);
                if text.len() > 2 * crate::values::limits::JOB_PAYLOAD_BYTES_MAX {
                    return Err(crate::outbound::request::too_large("a job with its secrets"));
                }
            }
        }
        Ok(text)
    })?;
    spec.work("")
}

/// The same for a send.
pub fn resolve_send(txn: &mut Transaction, send: Send) -> Result<Send> {
    into_send(resolve(txn, Work::Send(send))?)
}

fn into_send(work: Work) -> Result<Send> {
    match work {
        Work::Send(send) => Ok(send),
        Work::Script { .. } => Err(Error::Internal("a send became a script".to_owned())),
    }
}

/// The values of the bucket's secrets that occur in the inputs of a job's script.
pub fn quoted(
    txn: &mut Transaction,
    args: Option<&str>,
    response: Option<&Response>,
) -> Result<Vec<Bytes>> {
    if args.is_none() && response.is_none() {
        return Ok(Vec::new());
    }
    let headers =
        response.iter().flat_map(|response| &response.headers).map(|(_, value)| value.as_bytes());
    let texts: Vec<&[u8]> = headers
        .chain(response.map(|response| &*response.body))
        .chain(args.map(str::as_bytes))
        .collect();
    let occurs = |value: &Bytes| {
        let forms = Form::ALL.map(|form| form.encode(value));
        forms.iter().any(|form| texts.iter().any(|text| memmem::find(text, form).is_some()))
    };
    let mut values: Vec<_> = secrets::distinct(txn)?.into_iter().map(|(_, value)| value).collect();
    if response.is_some() {
        // A reply does not know its endpoint. One that lacks a secret has sent nothing.
        for (_, endpoint) in OutboundEndpoint::all(txn)? {
            let expanded = endpoint.expand_from(txn, |value| values.push(value.clone()));
            values.extend(expanded.ok().and_then(|expanded| expanded.basic_credentials()));
        }
    }
    values.retain(occurs);
    Ok(values)
}

/// Changes each text in the arguments, the request and the response of a stored job.
pub fn map_texts(spec: &mut JobSpec, map: &mut MapText<'_>) -> Result<()> {
    spec.args.iter_mut().try_for_each(|args| map_json(args, map))?;
    if let Some(request) = &mut spec.request {
        map_text(&mut request.path, Form::Url, map)?;
        // Before the query, a URL parser would respell a reference.
        if let Some(url) = &mut request.url
            && let Some(at) = url.find('?')
        {
            let mut query = url.split_off(at);
            map_text(&mut query, Form::Url, map)?;
            *url += &query;
        }
        map_message(&mut request.headers, (&mut request.body, &mut request.body_base64), map)?;
    }
    if let Some(response) = &mut spec.response {
        map_message(&mut response.headers, (&mut response.body, &mut response.body_base64), map)?;
    }
    Ok(())
}

fn map_message(
    headers: &mut BTreeMap<String, String>,
    (text, base64): (&mut Option<String>, &mut Option<String>),
    map: &mut MapText<'_>,
) -> Result<()> {
    let form = match headers.get("content-type") {
        Some(media) if media.contains("json") => Form::Json,
        Some(media) if media.contains("urlencoded") => Form::Url,
        _ => Form::Raw,
    };
    (*text, *base64) = encode_body(&map(&decode_body(text.as_deref(), base64.as_deref())?, form)?);
    headers.values_mut().try_for_each(|value| map_text(value, Form::Raw, map))
}

fn map_json(value: &mut Json, map: &mut MapText<'_>) -> Result<()> {
    match value {
        Json::String(text) => map_text(text, Form::Raw, map),
        Json::Array(items) => items.iter_mut().try_for_each(|item| map_json(item, map)),
        Json::Object(fields) => {
            std::mem::take(fields).into_iter().try_for_each(|(mut name, mut value)| {
                map_text(&mut name, Form::Raw, map)?;
                map_json(&mut value, map).map(|()| drop(fields.insert(name, value)))
            })
        }
        _ => Ok(()),
    }
}

fn map_text(text: &mut String, form: Form, map: &mut MapText<'_>) -> Result<()> {
    *text = String::from_utf8_lossy(&map(text.as_bytes(), form)?).into_owned();
    Ok(())
}

/// Returns true if there was an occurrence.
fn replace(text: &mut Vec<u8>, from: &[u8], to: &[u8]) -> bool {
    let (mut replaced, mut start) = (Vec::new(), 0);
    for at in memmem::find_iter(text, from) {
        replaced.extend([text.get(start..at).unwrap_or_default(), to].concat());
        start = at + from.len();
    }
    text.splice(..start, replaced);
    start > 0
}

fn word(form: Form) -> &'static str {
    match form {
        Form::Raw => "raw",
        Form::Url => "url",
        Form::Json => "json",
        Form::JsonInUrl => "json-url",
        Form::JsonInJson => "json-json",
    }
}
