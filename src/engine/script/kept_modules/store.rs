//! The kept instances of one VM, within a limit. Recording a module costs several evaluations, so it must stay rare.

use std::collections::BTreeMap;
use std::rc::Rc;

use kvdb_rows::kv::BucketId;
use smallvec::SmallVec;
use smol_str::SmolStr;

use super::Instance;

/// Maximum size of the objects of one instance, and of all that a VM keeps, in bytes.
pub(super) const INSTANCE_BYTES_MAX: usize = 1 << 20;
const BYTES_MAX: usize = 4 << 20;
/// Instances of one module. They differ in the modules that their calls had loaded before.
const VARIANTS_MAX: usize = 4;
/// Modules whose uses are counted.
const SLOTS_MAX: usize = 4096;
/// An instance counts for this much besides its objects, so that instances fill at most half of the slots.
pub(super) const OVERHEAD_BYTES: usize = BYTES_MAX / (SLOTS_MAX / 2);
/// Maximum evaluations of a module from one attempt to record it to the next.
const WAIT_MAX: u64 = 4096;
/// An instance makes room for another only after this many `require`s without a use. Otherwise buckets that take turns would
/// push each other out.
const IDLE_REQUIRES: u64 = 8192;

/// A module's bucket, name and digest.
pub(super) type Key = (BucketId, SmolStr, [u8; 32]);

#[derive(Default)]
pub(super) struct Store {
    slots: BTreeMap<Key, Slot>,
    bytes: usize,
    /// The number of `require`s.
    clock: u64,
}

#[derive(Default)]
struct Slot {
    /// Each instance, with the clock at its last use.
    variants: Vec<(Rc<Instance>, u64)>,
    /// The evaluations since the last attempt to record, and the number that the next attempt waits for.
    evaluations: u64,
    wait: u64,
    /// The uses of instances since the last attempt.
    uses: u64,
}

impl Store {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn variants(&mut self, key: &Key) -> SmallVec<Rc<Instance>, VARIANTS_MAX> {
        self.clock += 1;
        let variants = self.slots.get(key).into_iter().flat_map(|slot| &slot.variants);
        variants.map(|(instance, _)| Rc::clone(instance)).collect()
    }

    pub(super) fn note_use(&mut self, instance: &Rc<Instance>) {
        let Some(slot) = self.slots.get_mut(&instance.key) else { return };
        slot.uses += 1;
        slot.variants
            .iter_mut()
            .filter(|(variant, _)| Rc::ptr_eq(variant, instance))
            .for_each(|(_, used)| *used = self.clock);
    }

    /// Counts an evaluation, and returns true if it should be recorded. The first never is.
    pub(super) fn is_due(&mut self, key: &Key) -> bool {
        if self.slots.len() >= SLOTS_MAX {
            self.slots.retain(|_, slot| !slot.variants.is_empty());
        }
        let slot = self.slots.entry(key.clone()).or_default();
        slot.evaluations += 1;
        // An instance that has paid for its recording shows that the module changes only now and then.
        if slot.uses >= 16 {
            slot.wait = 0;
        }
        if slot.evaluations <= slot.wait.max(1) {
            return false;
        }
        (slot.evaluations, slot.uses, slot.wait) = (0, 0, (4 * slot.wait).clamp(2, WAIT_MAX));
        let idle = self.clock.saturating_sub(IDLE_REQUIRES);
        let is_full = |store: &Self| {
            store.bytes >= BYTES_MAX
                || store.slots.get(key).is_some_and(|slot| slot.variants.len() >= VARIANTS_MAX)
        };
        if is_full(self) {
            self.retain(|_, used| used >= idle);
        }
        !is_full(self)
    }

    /// Keeps an instance. The limit is checked before it is recorded, so one instance may exceed it.
    pub(super) fn insert(&mut self, instance: &Rc<Instance>) {
        self.bytes += instance.kept_bytes;
        self.slots
            .entry(instance.key.clone())
            .or_default()
            .variants
            .push((Rc::clone(instance), self.clock));
    }

    /// Drops an instance, and those that need it.
    pub(super) fn remove(&mut self, instance: &Rc<Instance>) {
        self.retain(|variant, _| !Rc::ptr_eq(variant, instance));
    }

    fn retain(&mut self, stays: impl Fn(&Rc<Instance>, u64) -> bool) {
        let all = self.slots.values().flat_map(|slot| &slot.variants);
        let gone: Vec<_> = all
            .filter(|(variant, used)| !stays(variant, *used))
            .map(|(variant, _)| Rc::as_ptr(variant))
            .collect();
        self.bytes = 0;
        for slot in self.slots.values_mut() {
            slot.variants.retain(|(variant, _)| {
                !gone.contains(&Rc::as_ptr(variant))
                    && !variant.needs.iter().any(|need| gone.contains(&need.as_ptr()))
            });
            self.bytes +=
                slot.variants.iter().map(|(variant, _)| variant.kept_bytes).sum::<usize>();
        }
    }
}
