//! The row that measures what TLS costs.

use cluster_tests::launch::Launch;
use cluster_tests::tls::Certificates;
use kvdb_replica::tls::{ClientFiles, ClientTls};

use super::row::Measured;
use crate::clients::Operation;
use crate::clients::kvdb_http::VALUES;
use crate::databases::kvdb::KvdbCluster;
use crate::databases::{DatabaseCluster as _, Dataset};
use crate::load::run_encrypted_load;
use crate::settings::{CLIENTS, KEYS};
use crate::testbed::{Nodes, Testbed};

const OPERATIONS: [Operation; 2] = [Operation::Put(KEYS), Operation::Get(KEYS)];

pub(super) fn tls(testbed: &mut Testbed) -> Result<Measured, String> {
    let certificates = Certificates::create(testbed.run_dir.create("certificates")?);
    let mut ours = testbed.start_kvdb("tls", &Launch::of(3).tls(&certificates))?;
    ours.insert(&Dataset::values(VALUES, 0..KEYS))?;
    let files = ClientFiles { ca: Some(certificates.path("ca.pem")), ..ClientFiles::default() };
    let trusted = ClientTls::load(&files).map_err(|error| error.to_string())?;
    let rounds = testbed.settings.rounds;
    let measured =
        testbed.measure_rounds(rounds, |testbed| encrypted(testbed, &mut ours, &trusted), plain)?;
    Ok(measured.into())
}

fn encrypted(
    testbed: &mut Testbed,
    ours: &mut KvdbCluster,
    trusted: &ClientTls,
) -> Result<f64, String> {
    by_turns(|operation| {
        let (plan, urls) = (testbed.settings.closed(CLIENTS), ours.leader_url()?);
        let report = run_encrypted_load(&plan, &urls, trusted, testbed.seed(), operation)?;
        Ok(report.per_second())
    })
}

fn plain(testbed: &mut Testbed) -> Result<f64, String> {
    by_turns(|operation| {
        let plan = testbed.settings.closed(CLIENTS);
        Ok(testbed.load_kvdb(&plan, operation, Nodes::Leader)?.per_second())
    })
}

/// The calls a second if each PUT is followed by a GET.
fn by_turns(mut rate: impl FnMut(Operation) -> Result<f64, String>) -> Result<f64, String> {
    let [put, get] = OPERATIONS;
    Ok(2.0 / (1.0 / rate(put)? + 1.0 / rate(get)?))
}
