//! `kvdb cert`: makes the CA and the certificates of a cluster, and shows what a certificate says.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, chown};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use clap::{Args, Subcommand};
use kvdb_engine::api::time;
use kvdb_node::config::OwnId;
use kvdb_replica::tls::{ANY_NODE, Authority, Details, Issued, PEER_NAME, node_name, read_details};
use kvdb_rows::error::Error;

use crate::cli::terminal::error::CliError;
use crate::cli::terminal::io::{note, print};

/// Maximum life of a certificate, in days.
const DAYS_MAX: i64 = 36_500;
/// A CA that expires sooner gets a warning.
const CA_WARNING: Duration = Duration::from_secs(30 * 86_400);

#[derive(Debug, Subcommand)]
pub(crate) enum Cert {
    /// Make a CA: the files ca.pem, which all nodes and clients need, and ca.key, which only `kvdb cert` needs.
    #[command(after_help = "\
Examples:
  kvdb cert ca                          make certs/ca.pem and certs/ca.key
  kvdb cert ca --dir clients            another one, for the certificates of clients

A cluster has a CA of its own: each node with a certificate of it can enter.")]
    Ca {
        #[command(flatten)]
        place: Directory,
        /// Days for which it is valid.
        #[arg(long, default_value_t = 3650, value_parser = clap::value_parser!(u32).range(1..=DAYS_MAX))]
        days: u32,
    },
    /// Make the certificate of a node: the files node-ID.pem and node-ID.key.
    #[command(after_help = "\
Examples:
  kvdb cert node 1 --name 10.0.0.1
  kvdb cert node 1 --name db1.example.com --name 10.0.0.1
  kvdb cert node 1 --renew              a running node takes the new files by itself")]
    Node {
        /// Node id, as in `kvdb start --node-id`. With `auto`, the certificate is valid for every id.
        #[arg(value_parser = node_id)]
        id: u64,
        /// Host name or IP address in the URL by which clients call the node; may be given several times. With --renew,
        /// the old ones are kept if none is given.
        #[arg(long = "name", value_name = "HOST", value_delimiter = ',')]
        names: Vec<String>,
        #[command(flatten)]
        place: Directory,
        #[command(flatten)]
        life: Life,
    },
    /// Make the certificate of a client: the files NAME.pem and NAME.key.
    #[command(after_help = "\
Examples:
  kvdb cert client shop --dir clients
  kvdb status --url https://10.0.0.1:7400 --ca certs/ca.pem --cert clients/shop.pem --cert-key clients/shop.key")]
    Client {
        /// Name of the client.
        name: String,
        #[command(flatten)]
        place: Directory,
        #[command(flatten)]
        life: Life,
    },
    /// Show the names, issuer and expiry of certificates.
    #[command(after_help = "Examples:\n  kvdb cert show certs/*.pem")]
    Show {
        /// Files with certificates in PEM format.
        #[arg(required = true)]
        files: Vec<PathBuf>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Directory {
    /// Directory of the CA and of the new files.
    #[arg(long, default_value = "certs")]
    dir: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct Life {
    /// Days for which it is valid.
    #[arg(long, default_value_t = 825, value_parser = clap::value_parser!(u32).range(1..=DAYS_MAX))]
    days: u32,
    /// Replace files that exist.
    #[arg(long)]
    renew: bool,
}

impl Cert {
    pub(crate) fn run(self) -> Result<(), CliError> {
        match self {
            Cert::Ca { place: Directory { dir }, days } => {
                let made = create(&dir, "ca", false, || Authority::create(days))?;
                note("Keep the key of the CA where no node and no client can read it.");
                print(made.as_bytes())
            }
            Cert::Node { id, names, place: Directory { dir }, life } => {
                let old = dir.join(format!("{}.pem", file_name(id)));
                let mut all = match names.is_empty() && life.renew && old.exists() {
                    true => own_names(id, &old)?,
                    false => names,
                };
                if all.is_empty() {
                    note("Without --name, clients can call this node as localhost only.");
                }
                for local in ["localhost", "127.0.0.1", "::1"] {
                    if !all.iter().any(|name| name == local) {
                        all.push(local.to_owned());
                    }
                }
                let issue = || open_ca(&dir)?.issue_node(id, &all, life.days);
                print(create(&dir, &file_name(id), life.renew, issue)?.as_bytes())
            }
            Cert::Client { name, place: Directory { dir }, life } => {
                check_client_name(&name)?;
                let issue = || open_ca(&dir)?.issue_client(&name, life.days);
                print(create(&dir, &name, life.renew, issue)?.as_bytes())
            }
            Cert::Show { files } => {
                for file in files {
                    let certificates = read_details(&file).map_err(failed)?;
                    let texts: Vec<_> =
                        certificates.iter().map(|one| describe(&file, one)).collect();
                    print(texts.concat().as_bytes())?;
                }
                Ok(())
            }
        }
    }
}

fn file_name(id: u64) -> String {
    if id == ANY_NODE { "node-auto".to_owned() } else { format!("node-{id}") }
}

fn node_id(text: &str) -> Result<u64, String> {
    match text.parse()? {
        OwnId::Auto => Ok(ANY_NODE),
        OwnId::Given(0) => Err("node ids begin with 1".to_owned()),
        OwnId::Given(id) => Ok(id),
    }
}

/// The names by which clients call a node, from its old certificate.
fn own_names(id: u64, cert: &Path) -> Result<Vec<String>, CliError> {
    let certificates = read_details(cert).map_err(failed)?;
    let mut names = certificates.into_iter().next().map(|cert| cert.names).unwrap_or_default();
    names.retain(|name| *name != node_name(id) && name != PEER_NAME);
    Ok(names)
}

/// The name becomes that of a file, and must not be that of a node or of the CA.
fn check_client_name(name: &str) -> Result<(), CliError> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.@".contains(c);
    if name.is_empty() || name.len() > 64 || name.starts_with('.') || !name.chars().all(is_plain) {
        let text = "a client's name has 1 to 64 of A-Z a-z 0-9 - _ . @";
        return Err(CliError::Usage(format!("`{name}`: {text}, and begins with no dot")));
    }
    if name == "ca" || name.starts_with("node-") {
        return Err(CliError::Usage(format!(
            "`{name}` is the name of other files: choose another"
        )));
    }
    Ok(())
}

fn failed(error: Error) -> CliError {
    CliError::Other(error.to_string())
}

fn open_ca(dir: &Path) -> Result<Authority, Error> {
    let (cert, key) = (dir.join("ca.pem"), dir.join("ca.key"));
    if !cert.exists() && !key.exists() {
        let dir = dir.display();
        return Err(Error::invalid(format!(
            "there is no CA in {dir}: make one with `kvdb cert ca`"
        )));
    }
    let authority = Authority::open(&cert, &key)?;
    let (ends, remedy) =
        (authority.ends.saturating_mul(1000), "make a new one with `kvdb cert ca --dir DIR`");
    match time::moment(ends).duration_since(SystemTime::now()) {
        Err(_) => {
            return Err(Error::invalid(format!(
                "the CA expired at {}: {remedy}",
                time::show(ends)
            )));
        }
        Ok(left) if left < CA_WARNING => {
            note(&format!("warning: the CA expires at {}; {remedy}", time::show(ends)))
        }
        Ok(_) => {}
    }
    Ok(authority)
}

/// Writes a certificate and its key, and returns their paths as lines.
fn create(
    dir: &Path,
    name: &str,
    may_replace: bool,
    issue: impl FnOnce() -> Result<Issued, Error>,
) -> Result<String, CliError> {
    let (cert, key) = (dir.join(format!("{name}.pem")), dir.join(format!("{name}.key")));
    if let Some(there) = [&cert, &key].into_iter().find(|path| path.exists())
        && !may_replace
    {
        let remedy = if name == "ca" { "choose another --dir" } else { "replace it with --renew" };
        return Err(CliError::Other(format!("{} exists: {remedy}", there.display())));
    }
    let issued = issue().map_err(failed)?;
    let unwritten = |path: &Path| {
        let path = path.display().to_string();
        move |error: std::io::Error| CliError::Other(format!("{path}: {error}"))
    };
    fs::create_dir_all(dir).map_err(unwritten(dir))?;
    // A node that reads them between the two steps keeps the old ones until they belong together.
    write(&key, &issued.key, 0o600).map_err(unwritten(&key))?;
    write(&cert, &issued.cert, 0o644).map_err(unwritten(&cert))?;
    Ok(format!("{}\n{}\n", cert.display(), key.display()))
}

/// Replaces a file as a whole. Nobody can read a key before it has its permissions.
fn write(path: &Path, text: &str, mode: u32) -> std::io::Result<()> {
    let mut new = path.as_os_str().to_owned();
    new.push(format!(".new-{}", std::process::id()));
    let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(&new)?;
    file.write_all(text.as_bytes())?;
    if let Ok(old) = fs::metadata(path) {
        // A node that may read the old file must be able to read the new one.
        chown(&new, Some(old.uid()), Some(old.gid()))?;
        file.set_permissions(old.permissions())?;
    }
    file.sync_all()?;
    fs::rename(&new, path)
}

fn describe(file: &Path, certificate: &Details) -> String {
    let Details { subject, issuer, names, is_ca, begins, ends, .. } = certificate;
    let day = |seconds: u64| time::show(seconds.saturating_mul(1000)).chars().take(10).collect();
    let (begins, ends): (String, String) = (day(*begins), day(*ends));
    let names = match (is_ca, names.as_slice()) {
        (true, _) => "certificates of nodes or clients".to_owned(),
        (false, []) => "a client".to_owned(),
        (false, names) => names.join(", "),
    };
    format!(
        "{}: {subject}\n  for     {names}\n  signed  by {issuer}\n  valid   {begins} to {ends}\n",
        file.display()
    )
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn life(renew: bool) -> Life {
        Life { days: 10, renew }
    }

    #[test]
    fn files_are_replaced_only_if_that_is_wanted_and_keys_stay_private() {
        let dir = tempfile::tempdir().unwrap();
        let place = || Directory { dir: dir.path().join("certs") };
        let node = |renew| {
            let names = if renew { vec![] } else { vec!["10.0.0.1".to_owned()] };
            Cert::Node { id: 7, names, place: place(), life: life(renew) }.run()
        };
        let missing = node(false).unwrap_err().to_string();
        assert!(missing.contains("make one with `kvdb cert ca`"), "{missing}");
        let ca = || Cert::Ca { place: place(), days: 10 }.run();
        ca().unwrap();
        assert!(ca().unwrap_err().to_string().contains("exists"));
        node(false).unwrap();
        let there = node(false).unwrap_err().to_string();
        assert!(there.contains("exists: replace it with --renew"), "{there}");
        let file = |name| place().dir.join(name);
        let before = fs::read(file("node-7.pem")).unwrap();
        let mode = |name| fs::metadata(file(name)).unwrap().permissions().mode() & 0o777;
        assert_eq!([mode("ca.key"), mode("node-7.key")], [0o600; 2]);
        fs::set_permissions(file("node-7.key"), fs::Permissions::from_mode(0o640)).unwrap();
        node(true).unwrap();
        assert_ne!(fs::read(file("node-7.pem")).unwrap(), before);
        assert_eq!(mode("node-7.key"), 0o640);
        let details = read_details(&file("node-7.pem")).unwrap();
        let names = &details[0].names;
        assert_eq!(names[..3], [node_name(7), "peer.kvdb".to_owned(), "10.0.0.1".to_owned()]);
        assert!(describe(&file("node-7.pem"), &details[0]).contains("signed  by KVdb CA"));
    }

    #[test]
    fn a_clients_name_names_no_other_file() {
        for name in ["", "../x", "a/b", ".x", "ca", "node-1", "a b"] {
            assert!(check_client_name(name).is_err(), "{name}");
        }
        assert!(check_client_name("kim@example.com").is_ok());
    }
}
