//! Exports a bucket at one revision.

use super::Group;
use crate::backup::{PartStream, export};
use crate::error::{Error, Failure, Missing};
use crate::kv::{BucketName, Credential, Role, grant, store, transaction};

impl Group {
    /// Exports a bucket for its owner, as lines of JSON.
    pub async fn export(
        &self,
        name: &BucketName,
        credential: &Credential,
    ) -> std::result::Result<PartStream, Failure> {
        let missing = || Error::not_found(Missing::Bucket, name.as_str());
        let (view, now) = self.linearizable_view().await?;
        let bucket = store::bucket_id(&*view, name)?.ok_or_else(missing)?;
        let mut txn = transaction::read_only(view.clone(), bucket, now)?.ok_or_else(missing)?;
        let revision = txn.read_revision();
        let owned =
            grant(&mut txn, credential).and_then(|grant| grant.check_owner_or(&[Role::Export]));
        owned.map_err(|error| Failure::at(revision, error))?;
        Ok(self.send_parts(move |send| export(&view, bucket, now, 0, send)))
    }
}
