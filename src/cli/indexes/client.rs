//! The calls for indexes and migrations.

use bytes::Bytes;
use http::Method;
use kvdb_client::Result;
use kvdb_client::internal::transport::{Request, Response, text};
use kvdb_engine::api::paths;
use kvdb_engine::features::indexes::api::{
    Definition, IndexInfo, Migration, Rules, Start, TriedPage, TryMigration, Verified,
};
use serde::de::DeserializeOwned;

use crate::cli::client::Client;

/// The parameters of a query of an index.
#[derive(Clone, Debug, Default)]
pub struct IndexQuery(Vec<(&'static str, Vec<u8>)>);

impl IndexQuery {
    /// Sets a parameter, or with `None` removes it.
    pub fn set(&mut self, name: &'static str, value: Option<impl Into<Vec<u8>>>) {
        self.0.retain(|(existing, _)| *existing != name);
        self.0.extend(value.map(|value| (name, value.into())));
    }
}

/// The response to a query.
pub struct IndexPage {
    /// The body, or the error that the node has responded with.
    pub body: Result<Bytes>,
    /// The cursor of the next page.
    pub cursor: Option<String>,
    pub revision: Option<u64>,
    /// The node's warnings about the query, which an error can have too.
    pub warnings: Vec<String>,
}

impl Client {
    /// Lists a bucket's indexes.
    pub async fn indexes(&self, bucket: &str) -> Result<Vec<IndexInfo>> {
        self.index_json(self.request(Method::GET, &paths::index(bucket, ""))).await
    }

    /// Starts to build an index, unless it has this definition. A staged one waits for a push.
    pub async fn create_index(
        &self,
        bucket: &str,
        name: &str,
        definition: &Definition,
        is_staged: bool,
    ) -> Result<IndexInfo> {
        let path = paths::index(bucket, name) + if is_staged { "?staged" } else { "" };
        self.index_json(self.request(Method::PUT, &path).json(definition)?).await
    }

    /// The same with the rules that apply unless the definition names others.
    pub async fn import_index(
        &self,
        bucket: &str,
        name: &str,
        definition: &Definition,
        is_staged: bool,
        rules: Rules,
    ) -> Result<IndexInfo> {
        let path = format!(
            "{}?staged={is_staged}&default_rules={}",
            paths::index(bucket, name),
            u64::from(rules)
        );
        self.index_json(self.request(Method::PUT, &path).json(definition)?).await
    }

    /// Starts to build an index again.
    pub async fn rebuild_index(&self, bucket: &str, name: &str) -> Result<IndexInfo> {
        self.index_json(self.request(Method::POST, &paths::index(bucket, name))).await
    }

    /// Drops an index.
    pub async fn drop_index(&self, bucket: &str, name: &str) -> Result<()> {
        self.index_call(self.request(Method::DELETE, &paths::index(bucket, name))).await.map(drop)
    }

    /// Verifies the part of an index that begins at a cursor.
    pub async fn verify_index(
        &self,
        bucket: &str,
        name: &str,
        cursor: Option<&str>,
    ) -> Result<Verified> {
        let query = cursor.map(|cursor| paths::pair("cursor", cursor)).unwrap_or_default();
        self.index_json(
            self.request(Method::GET, &format!("{}/verify?{query}", paths::index(bucket, name))),
        )
        .await
    }

    /// Queries an index for `keys`, `record`, `count` or `rank`. Returns the body, and the cursor of the next page.
    pub async fn query_index(
        &self,
        bucket: &str,
        name: &str,
        part: &str,
        query: &IndexQuery,
    ) -> Result<(Bytes, Option<String>)> {
        let page = self.index_page(bucket, name, part, query).await?;
        Ok((page.body?, page.cursor))
    }

    /// The same with the revision and the warnings.
    pub async fn index_page(
        &self,
        bucket: &str,
        name: &str,
        part: &str,
        query: &IndexQuery,
    ) -> Result<IndexPage> {
        let pairs: Vec<_> = query
            .0
            .iter()
            .map(|(name, value)| format!("{name}={}", paths::parameter(value)))
            .collect();
        let path = format!("{}/{part}?{}", paths::index(bucket, name), pairs.join("&"));
        let request = self.request(Method::GET, &path);
        let response = self.transport.send(&request).await?;
        let checked = self.transport.check(&request, &response);
        Ok(IndexPage {
            cursor: text(&response.headers, paths::CURSOR).map(str::to_owned),
            revision: crate::cli::client::list::revision(&response.headers),
            warnings: crate::cli::client::warnings(&response),
            body: checked.map(|()| response.body),
        })
    }

    /// Lists a bucket's migrations.
    pub async fn migrations(&self, bucket: &str) -> Result<Vec<Migration>> {
        self.index_json(self.request(Method::GET, &paths::migration(bucket, ""))).await
    }

    /// Returns the progress of a migration.
    pub async fn migration(&self, bucket: &str, script: &str) -> Result<Migration> {
        self.index_json(self.request(Method::GET, &paths::migration(bucket, script))).await
    }

    /// Starts or resumes a migration, or with `None` stops it.
    pub async fn migrate(
        &self,
        bucket: &str,
        script: &str,
        start: Option<&Start>,
    ) -> Result<Migration> {
        let path = paths::migration(bucket, script);
        let request = start.map_or(Ok(self.request(Method::DELETE, &path)), |start| {
            self.request(Method::PUT, &path).json(start)
        })?;
        self.index_json(request).await
    }

    /// Runs one page of a migration's dry run.
    pub async fn try_migration(
        &self,
        bucket: &str,
        script: &str,
        page: &TryMigration,
    ) -> Result<TriedPage> {
        let path = format!("{}/dry-run", paths::migration(bucket, script));
        self.index_json(self.request(Method::POST, &path).json(page)?).await
    }

    async fn index_json<T: DeserializeOwned>(&self, request: Request) -> Result<T> {
        self.transport.read_json(request).await
    }

    async fn index_call(&self, request: Request) -> Result<Response> {
        self.transport.call(request).await
    }
}
