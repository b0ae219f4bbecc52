//! Handshakes between two ends, with every kind of wrong certificate, and files as people save them.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kvdb_rows::error::Result;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::*;

const TIME: Duration = Duration::from_secs(5);

/// A CA in a directory, with the certificates that it has issued.
struct Ca(TempDir);

impl Ca {
    fn new() -> Self {
        let ca = Ca(tempfile::tempdir().unwrap());
        ca.write("ca", &Authority::create(10).unwrap());
        ca
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn write(&self, name: &str, issued: &Issued) {
        fs::write(self.path(&format!("{name}.pem")), &issued.cert).unwrap();
        fs::write(self.path(&format!("{name}.key")), &issued.key).unwrap();
    }

    fn authority(&self) -> Authority {
        Authority::open(&self.path("ca.pem"), &self.path("ca.key")).unwrap()
    }

    /// The files of a node, which trusts the CA at `trusted`.
    fn node(&self, id: u64, trusted: &Path) -> Files {
        let name = node_name(id);
        self.write(&name, &self.authority().issue_node(id, &["127.0.0.1".to_owned()], 10).unwrap());
        let ca = Some(trusted.to_owned());
        Files {
            cert: self.path(&format!("{name}.pem")),
            key: self.path(&format!("{name}.key")),
            ca,
        }
    }

    fn peer(&self, id: u64, trusted: &Ca) -> Arc<Keys> {
        Keys::for_peers(self.node(id, &trusted.path("ca.pem")), id, false).unwrap()
    }
}

/// Shakes hands and exchanges a byte. Returns the server's view of the client, or the error of each end.
async fn meet(
    server: &Arc<Keys>,
    client: rustls::ClientConfig,
    host: &str,
) -> (std::result::Result<Option<Certificate>, String>, std::result::Result<(), String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let serve = async {
        let (stream, _) = listener.accept().await.unwrap();
        assert!(begins_with_tls(&stream).await);
        let mut accepted = server.accept(stream, TIME).await?;
        let mut byte = [0];
        accepted.stream.read_exact(&mut byte).await.map_err(|error| error.to_string())?;
        accepted.stream.write_all(&byte).await.map_err(|error| error.to_string())?;
        accepted.stream.flush().await.map_err(|error| error.to_string())?;
        Ok(accepted.certificate)
    };
    let call = async {
        let stream = TcpStream::connect(address).await.unwrap();
        let mut stream = connect(client, host, stream).await?;
        let why = |error: std::io::Error| explain(&error).unwrap_or_else(|| error.to_string());
        stream.write_all(b"x").await.map_err(why)?;
        stream.flush().await.map_err(why)?;
        stream.read_exact(&mut [0]).await.map_err(|error| {
            assert!(is_refused_certificate(&error), "{error}");
            why(error)
        })?;
        Ok(())
    };
    tokio::join!(serve, call)
}

#[tokio::test]
async fn peers_recognise_each_other_by_node_id() {
    let ca = Ca::new();
    let (one, two) = (ca.peer(1, &ca), ca.peer(2, &ca));
    for host in ["node-1.kvdb", &node_host(1, 2), "127.0.0.1", "db1.example.com"] {
        let (served, called) = meet(&one, peer_client(&two).unwrap(), host).await;
        assert_eq!(called, Ok(()), "{host}");
        let certificate = served.unwrap().unwrap();
        certificate.check_node(2).unwrap();
        let wrong = certificate.check_node(3).unwrap_err().to_string();
        assert!(wrong.contains("not that of node 3"), "{wrong}");
    }
    for host in [node_name(3), node_host(3, 1)] {
        let (_, called) = meet(&one, peer_client(&two).unwrap(), &host).await;
        let why = called.unwrap_err();
        assert!(why.contains("not for `node-3.kvdb`") && why.contains("node-1.kvdb"), "{why}");
    }
    let wrong = rejection(Keys::for_peers(ca.node(7, &ca.path("ca.pem")), 1, false));
    assert!(wrong.contains("not for `node-1.kvdb`") && wrong.contains("kvdb cert node"), "{wrong}");
}

#[tokio::test]
async fn a_shared_certificate_serves_every_node_id() {
    let ca = Ca::new();
    let shared = Keys::for_peers(ca.node(ANY_NODE, &ca.path("ca.pem")), 5, false).unwrap();
    let (served, called) = meet(&shared, peer_client(&shared).unwrap(), "node-5.kvdb").await;
    assert_eq!((called, served.unwrap().unwrap().check_node(9)), (Ok(()), Ok(())));
    let bound = rejection(Keys::for_peers(ca.node(1, &ca.path("ca.pem")), ANY_NODE, false));
    assert!(bound.contains("kvdb cert node auto"), "{bound}");
}

#[tokio::test]
async fn an_unknown_ca_is_named_on_both_sides() {
    let (ca, other) = (Ca::new(), Ca::new());
    let server = ca.peer(1, &ca);
    // It trusts the server's CA, and has a certificate of another one.
    let stranger = other.peer(2, &ca);
    let (served, called) = meet(&server, peer_client(&stranger).unwrap(), "node-1.kvdb").await;
    let (served, called) = (served.unwrap_err(), called.unwrap_err());
    assert!(served.contains("a CA that is not trusted here"), "{served}");
    assert!(called.contains("does not trust the CA"), "{called}");
    let client =
        ClientTls::load(&ClientFiles { ca: Some(other.path("ca.pem")), ..Default::default() });
    let config = client.unwrap().config(&[b"h2"]).unwrap();
    let (_, called) = meet(&server, config, "127.0.0.1").await;
    assert!(called.unwrap_err().contains("not trusted here"));
}

#[tokio::test]
async fn clients_need_a_certificate_only_where_there_is_a_ca_for_them() {
    let ca = Ca::new();
    let files = ca.node(1, &ca.path("ca.pem"));
    let client = |files| ClientTls::load(&files).unwrap().config(&[b"http/1.1"]).unwrap();
    let trusting = ClientFiles { ca: Some(ca.path("ca.pem")), ..Default::default() };
    let open = Keys::for_clients(Files { ca: None, ..files.clone() }, false).unwrap();
    let (served, called) = meet(&open, client(trusting.clone()), "127.0.0.1").await;
    assert!(called.is_ok() && served.unwrap().is_none());
    let closed = Keys::for_clients(files, false).unwrap();
    let (_, called) = meet(&closed, client(trusting.clone()), "127.0.0.1").await;
    assert!(called.unwrap_err().contains("wants a certificate"));
    ca.write("kim", &ca.authority().issue_client("kim", 10).unwrap());
    let (cert, key) = (Some(ca.path("kim.pem")), Some(ca.path("kim.key")));
    let (served, called) =
        meet(&closed, client(ClientFiles { cert, key, ..trusting }), "127.0.0.1").await;
    assert!(called.is_ok() && served.unwrap().is_some());
}

#[tokio::test]
async fn plain_http_is_told_from_tls() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let call = async {
        let stream = TcpStream::connect(address).await.unwrap();
        let config = ClientTls::default().config(&[]).unwrap();
        connect(config, "127.0.0.1", stream).await.map(drop)
    };
    let serve = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await.unwrap();
        stream
    };
    let (_stream, called) = tokio::join!(serve, call);
    assert!(called.unwrap_err().contains("speaks no TLS on this port"));
    let (plain, accepted) = tokio::join!(TcpStream::connect(address), listener.accept());
    plain.unwrap().write_all(b"GET / HTTP/1.1\r\n").await.unwrap();
    assert!(!begins_with_tls(&accepted.unwrap().0).await);
}

fn rejection(result: Result<Arc<Keys>>) -> String {
    result.err().expect("it is refused").to_string()
}

#[test]
fn files_are_taken_as_people_save_them_and_refused_with_the_remedy() {
    let ca = Ca::new();
    let files = ca.node(1, &ca.path("ca.pem"));
    let load = |files: &Files| Keys::for_clients(files.clone(), false);
    let pem = fs::read_to_string(&files.cert).unwrap();
    for saved in [
        format!("\u{feff}{pem}"),
        pem.replace('\n', "\r\n"),
        format!("Certificate of node 1\n\n{pem}\n\n"),
    ] {
        fs::write(&files.cert, saved).unwrap();
        load(&files).unwrap();
    }
    let wide = format!("\u{feff}{pem}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    for saved in [wide, [b"Z\xfcrich\n", pem.as_bytes()].concat()] {
        fs::write(&files.cert, saved).unwrap();
        load(&files).unwrap();
    }
    let swapped = Files { cert: files.key.clone(), key: files.cert.clone(), ..files.clone() };
    assert!(rejection(load(&swapped)).contains("swapped"));
    let other = ca.node(2, &ca.path("ca.pem"));
    let mixed = Files { key: other.key, ..files.clone() };
    assert!(rejection(load(&mixed)).contains("not the key of the certificate"));
    for (text, remedy) in [
        ("", "no certificate in PEM format"),
        ("\u{30}\u{2}", "DER format"),
        ("-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n", "node-1"),
        ("-----BEGIN CERTIFICATE-----\nAAAA\n", "copy it again"),
    ] {
        fs::write(&files.cert, text).unwrap();
        let error = rejection(load(&files));
        assert!(error.contains(remedy), "{error}");
    }
    fs::write(
        &files.key,
        "-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n",
    )
    .unwrap();
    fs::write(&files.cert, &pem).unwrap();
    assert!(rejection(load(&files)).contains("passphrase"));
    let no_ca = Files { ca: Some(ca.path("node-2.kvdb.pem")), ..ca.node(3, &ca.path("ca.pem")) };
    assert!(rejection(load(&no_ca)).contains("`node-2.kvdb` is no CA"));
    let pipe = Files { cert: PathBuf::from("/dev/null"), ..files.clone() };
    assert!(rejection(load(&pipe)).contains("no regular file"));
    let missing = Files { cert: ca.path("gone.pem"), ..files };
    assert!(rejection(load(&missing)).contains("gone.pem"));
}

#[tokio::test]
async fn new_files_are_used_once_they_belong_together_and_old_cas_are_forgotten() {
    let (ca, new) = (Ca::new(), Ca::new());
    let trusted = ca.path("trusted.pem");
    fs::copy(ca.path("ca.pem"), &trusted).unwrap();
    let files = ca.node(1, &trusted);
    let server = Keys::for_peers(files.clone(), 1, false).unwrap();
    tokio::spawn(Arc::clone(&server).follow_files());
    let client = ca.peer(2, &ca);
    let (served, _) = meet(&server, peer_client(&client).unwrap(), "node-1.kvdb").await;
    let certificate = served.unwrap().unwrap();

    // The key alone changes nothing.
    let renewed = ca.authority().issue_node(1, &[], 10).unwrap();
    fs::write(&files.key, &renewed.key).unwrap();
    assert!(server.read_again().is_err());
    let (_, called) = meet(&server, peer_client(&client).unwrap(), "node-1.kvdb").await;
    assert_eq!(called, Ok(()));
    // Nor do the files of another node.
    let other = ca.node(3, &trusted);
    fs::copy(&other.key, &files.key).unwrap();
    fs::copy(&other.cert, &files.cert).unwrap();
    assert!(server.read_again().is_err());
    let (_, called) = meet(&server, peer_client(&client).unwrap(), "node-1.kvdb").await;
    assert_eq!(called, Ok(()));
    let removed = server.next_ca_removed();
    fs::write(&files.key, &renewed.key).unwrap();
    fs::write(&files.cert, &renewed.cert).unwrap();
    let both = [&ca, &new].map(|ca| fs::read(ca.path("ca.pem")).unwrap());
    fs::write(&trusted, both.concat()).unwrap();
    let reloaded = async {
        while !matches!(server.read_again(), Ok(None)) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(TIME, reloaded).await.unwrap();
    assert_eq!(server.cas_removed(), 0, "one was added");
    fs::copy(new.path("ca.pem"), &trusted).unwrap();
    let rejected = server.read_again().err().unwrap().to_string();
    assert!(rejected.contains("is not signed by a CA in"), "{rejected}");
    let successor = new.node(1, &trusted);
    fs::copy(&successor.key, &files.key).unwrap();
    fs::copy(&successor.cert, &files.cert).unwrap();
    tokio::time::timeout(TIME, removed).await.unwrap();
    assert_eq!(server.cas_removed(), 1);
    let distrusted = tokio::time::timeout(TIME, server.distrusts(certificate.chain()));
    assert!(distrusted.await.is_ok(), "its CA is gone");
    let (_, called) = meet(&server, peer_client(&client).unwrap(), "node-1.kvdb").await;
    assert!(called.is_err());
}

#[test]
fn a_certificate_is_for_hosts_only() {
    let ca = Ca::new();
    let issue = |name: &str| ca.authority().issue_node(1, &[name.to_owned()], 10).map(drop);
    for host in ["db1.example.com", "10.0.0.1", "::1", "localhost"] {
        assert_eq!(issue(host), Ok(()), "{host}");
    }
    for other in ["https://10.0.0.1", "10.0.0.1:7400", "[::1]", "10.0.0.300", "a b", ""] {
        assert!(issue(other).is_err(), "{other}");
    }
}

#[test]
fn unusable_files_get_a_remedy_and_keys_are_never_quoted() {
    let ca = Ca::new();
    let files = ca.node(1, &ca.path("ca.pem"));
    let [cert, key, root] =
        [&files.cert, &files.key, &ca.path("ca.pem")].map(|path| fs::read(path).unwrap());
    let one_line: Vec<u8> =
        key.iter().map(|byte| if *byte == b'\n' { b' ' } else { *byte }).collect();
    let secret = String::from_utf8_lossy(&key).lines().nth(1).unwrap().to_owned();
    let pfx = b"\x30\x82\x09\x00\x02\x01\x03\x30".to_vec();
    for (cert, key, remedy) in [
        (&cert, &one_line, "it is on one line"),
        (&one_line, &key, "it is on one line"),
        (&pfx, &key, "openssl pkcs12"),
        (&cert, &pfx, "openssl pkcs12"),
        (&[&root[..], &cert].concat(), &key, "wrong order"),
    ] {
        fs::write(&files.cert, cert).unwrap();
        fs::write(&files.key, key).unwrap();
        let error = rejection(Keys::for_clients(files.clone(), false));
        assert!(error.contains(remedy) && !error.contains(&secret), "{error}");
    }
}

#[tokio::test]
async fn the_ca_of_a_bundle_is_chosen_by_its_key() {
    let (ca, other) = (Ca::new(), Ca::new());
    let [own, foreign] = [&ca, &other].map(|ca| fs::read(ca.path("ca.pem")).unwrap());
    fs::write(ca.path("own.pem"), &own).unwrap();
    fs::write(ca.path("ca.pem"), [&foreign[..], &own].concat()).unwrap();
    let node = Keys::for_peers(ca.node(1, &ca.path("own.pem")), 1, false).unwrap();
    assert_eq!(meet(&node, peer_client(&node).unwrap(), "node-1.kvdb").await.1, Ok(()));
    let mixed = Authority::open(&other.path("ca.pem"), &ca.path("ca.key"));
    assert!(mixed.err().unwrap().to_string().contains("no certificate for the key"));
}
