//! Divides an amount among buckets by a dynamic threshold, as network switches divide their buffers.
//!
//! A bucket may use all but a fraction of what the others leave. So one that is alone gets nearly everything, and there is always
//! room for the next. Requests without a bucket, such as the operator's, count as one more tenant.

use std::collections::BTreeMap;
use std::sync::Arc;

use kvdb_rows::kv::BucketName;
use parking_lot::Mutex;

/// The tenants together may overdraw their shares by `1 / OVERDRAFT_DIVISOR` of the amount.
const OVERDRAFT_DIVISOR: usize = 16;

#[derive(Debug)]
pub(crate) struct Shares {
    total: usize,
    /// A tenant leaves `1 / spare_divisor` of what it could use.
    spare_divisor: usize,
    used: Mutex<Used>,
}

#[derive(Debug, Default)]
struct Used {
    all: Amount,
    by_tenant: BTreeMap<Option<BucketName>, Amount>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Amount {
    granted: usize,
    /// The part that was taken beyond the share. It takes nothing from the other tenants.
    overdrawn: usize,
}

/// An amount in use, which returns when this is dropped.
#[derive(Debug)]
pub(crate) struct Share {
    shares: Arc<Shares>,
    pub(super) tenant: Option<BucketName>,
    amount: Amount,
}

impl Shares {
    pub(crate) fn new(total: usize, spare_divisor: usize) -> Arc<Self> {
        Arc::new(Shares { total, spare_divisor, used: Mutex::default() })
    }

    /// Takes an amount if it fits into the tenant's share.
    pub(crate) fn try_take(
        self: &Arc<Self>,
        tenant: Option<&BucketName>,
        amount: usize,
    ) -> Option<Share> {
        Some(self.take(tenant, amount)).filter(|share| share.amount.overdrawn == 0)
    }

    /// Takes an amount that cannot be rejected any more.
    pub(crate) fn take(self: &Arc<Self>, tenant: Option<&BucketName>, amount: usize) -> Share {
        let Used { all, by_tenant } = &mut *self.used.lock();
        let of_tenant = by_tenant.entry(tenant.cloned()).or_default();
        let available = self.total - (all.granted - of_tenant.granted);
        let share = available - available / self.spare_divisor;
        let granted = amount.min(share.saturating_sub(of_tenant.granted + of_tenant.overdrawn));
        let amount = Amount { granted, overdrawn: amount - granted };
        all.add(amount);
        of_tenant.add(amount);
        Share { shares: Arc::clone(self), tenant: tenant.cloned(), amount }
    }

    /// The amount that a bucket has in use.
    pub(crate) fn held_by(&self, bucket: &BucketName) -> usize {
        self.used
            .lock()
            .by_tenant
            .get(&Some(bucket.clone()))
            .map_or(0, |of_tenant| of_tenant.granted + of_tenant.overdrawn)
    }

    /// Returns true if a tenant must start nothing that may overdraw its share further.
    pub(crate) fn is_overdrawn(&self, tenant: Option<&BucketName>) -> bool {
        let used = self.used.lock();
        used.all.overdrawn > self.total / OVERDRAFT_DIVISOR
            && used.by_tenant.get(&tenant.cloned()).is_some_and(|of_tenant| of_tenant.overdrawn > 0)
    }
}

impl Amount {
    fn add(&mut self, other: Amount) {
        self.granted += other.granted;
        self.overdrawn += other.overdrawn;
    }

    fn subtract(&mut self, other: Amount) {
        self.granted -= other.granted;
        self.overdrawn -= other.overdrawn;
    }
}

impl Share {
    /// Adds another amount of the same tenant.
    pub(crate) fn merge(&mut self, mut other: Share) {
        self.amount.add(std::mem::take(&mut other.amount));
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let Used { all, by_tenant } = &mut *self.shares.used.lock();
        all.subtract(self.amount);
        if let Some(of_tenant) = by_tenant.get_mut(&self.tenant) {
            of_tenant.subtract(self.amount);
            if *of_tenant == Amount::default() {
                by_tenant.remove(&self.tenant);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_tenant_leaves_room_for_the_next_and_everything_returns() {
        let shares = Shares::new(512, 8);
        let [a, b] = ["a", "b"].map(|name| BucketName::parse(name).unwrap());
        let fill = |tenant| std::iter::from_fn(|| shares.try_take(tenant, 1)).collect::<Vec<_>>();
        let (first, overdraft) = (fill(Some(&a)), shares.take(Some(&a), 1000));
        let held = [first, fill(Some(&b)), fill(None)];
        assert_eq!(held.each_ref().map(Vec::len), [448, 56, 7]);
        assert_eq!([&a, &b].map(|tenant| shares.is_overdrawn(Some(tenant))), [true, false]);
        drop(held);
        assert!(shares.try_take(Some(&a), 1).is_none(), "the overdraft still counts");
        drop(overdraft);
        let used = shares.used.lock();
        assert!(used.by_tenant.is_empty() && used.all == Amount::default());
    }
}
