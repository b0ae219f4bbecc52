//! Gives a key the value of another one in the data of a stopped node, with valid checksums. With `--totals`, the
//! bucket's digest and counts agree with the change.

use std::error::Error;
use std::path::Path;

use kvdb_replica::storage::{DataDir, State, Tuning};
use kvdb_rows::kv::{BucketMeta, Key, Row, Store as _, store};

fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [data, bucket, key, other, flags @ ..] = args.as_slice() else {
        return Err("usage: corrupt-row DATA BUCKET KEY OTHER_KEY [--totals]".into());
    };
    let data = DataDir::open(Path::new(data))?;
    let state = State::open(&data, Tuning::default())?;
    let view = state.view();
    let mut buckets = store::buckets(&*view)?.into_iter();
    let (id, meta) = buckets.find(|(_, meta)| meta.name == *bucket).ok_or("no such bucket")?;
    let row = |key: &str| Key::parse(key.to_owned()).map(|key| Row::key(&key));
    let other = store::row(&*view, id, &row(other)?)?.ok_or("no such key")?;
    let mut batch = state.batch();
    batch.put(row(key)?.encode(id), other);
    batch.commit()?;
    if flags == ["--totals"] {
        let (counts, digest) = store::recount(&*state.view(), id)?;
        let mut batch = state.batch();
        batch.put_meta(id, BucketMeta { counts, digest, ..meta })?;
        batch.commit()?;
    }
    Ok(state.close()?)
}
