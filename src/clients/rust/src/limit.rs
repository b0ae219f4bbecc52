//! Rate limits.

use std::time::Duration;

use serde::Deserialize;

use crate::client::Bucket;
use crate::error::Result;

/// The decision of a rate limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "the call may have been denied"]
pub struct Allowance {
    /// False if the limit is exceeded. Then nothing was taken.
    pub allowed: bool,
    /// The amount that can be taken now.
    pub remaining: u64,
    /// The time until a denied call would be allowed.
    pub retry_after: Duration,
}

#[derive(Deserialize)]
struct Decision {
    allowed: bool,
    remaining: u64,
    retry_after: f64,
}

#[derive(Deserialize)]
struct Reset {
    reset: bool,
}

impl Bucket {
    /// Refills the rate limit with this name and period. Returns false if there was nothing to reset.
    pub async fn reset_limit(&self, name: &str, per: Duration) -> Result<bool> {
        let request =
            self.coordination("limits", name, &format!("/reset?per={}", per.as_secs_f64()))?;
        Ok(self.parse::<Reset>(&self.transport.call_write(request).await?)?.reset)
    }

    /// Takes `cost` from a token bucket that holds `limit`, and refills evenly over the time `per`.
    pub async fn rate_limit(
        &self,
        name: &str,
        limit: u64,
        per: Duration,
        cost: u64,
    ) -> Result<Allowance> {
        let query = format!("?limit={limit}&per={}&cost={cost}", per.as_secs_f64());
        let response =
            self.transport.call_write(self.coordination("limits", name, &query)?).await?;
        let Decision { allowed, remaining, retry_after } = self.parse(&response)?;
        let retry_after = Duration::try_from_secs_f64(retry_after).unwrap_or_default();
        Ok(Allowance { allowed, remaining, retry_after })
    }
}
