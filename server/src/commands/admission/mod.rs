//! Decides whether a leader may propose a command, given the memory and the time that the command needs.
//!
//! A command reserves its [`ResourceEstimate`] from before it is proposed until it has been applied. It waits if the reservations
//! of other commands block it, and it is rejected only if the stored data leaves no space for it.

mod maintenance;
mod semaphore;
mod startup;

pub(super) use maintenance::maintain;

use super::store::Group;
use crate::machine::command::{Draft, Operation, encode};
use crate::machine::resources::ResourceEstimate;
use crate::memory::{Memory, UNLIMITED};
use crate::reply::Reply;
use crate::reply::answer::{ErrorText, OUT_OF_MEMORY, reply};
use futures_lite::future::or;
use futures_timer::Delay;
use raftyard_node::ReadMode;
use raftyard_node::cores::CoreId;
use raftyard_node::settings::NodeConfig;
use semaphore::{Permit, Semaphore};
use startup::Startup;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The maximum estimated time of the commands that a node has in flight for one core.
const BACKLOG_MAX: Duration = Duration::from_secs(1);
/// The maximum time that one command counts. The scripts of a transaction share one limit on their steps.
const COMMAND_TIME_MAX: Duration = Duration::from_millis(250);
/// A write needs no reservation if this many writes of its size fit into the free memory. With the default settings, a
/// node never has more requests in flight. This keeps small writes away from state that all cores share.
const UNRESERVED_WRITES: u64 = 1 << 20;
/// Watches and renames may exceed the limit by the limit divided by this number.
const BOOKKEEPING_DIVISOR: u64 = 16;
const BUSY: &str = "TRYAGAIN overloaded: too many scripts or large writes are in flight";
const REPLAYING: &str = "TRYAGAIN this node is replaying its logs and does not know its free memory yet";
/// How often a waiting command checks whether the node has replayed its logs.
const REPLAY_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The reservations of a node.
#[derive(Debug)]
pub(super) struct Admission {
    memory: Arc<Memory>,
    /// The number of nodes that lead groups of which this node has a replica. They cannot see each other's reservations,
    /// so each of them reserves only its share of the free memory.
    leaders: AtomicU64,
    data: Arc<Semaphore>,
    /// Scripts reserve far more than they usually need. With a separate semaphore, they do not delay other writes.
    scripts: Arc<Semaphore>,
    /// The time in microseconds, for each core.
    backlogs: Vec<Arc<Semaphore>>,
    startup: Startup,
    /// How long a command waits for its reservation.
    wait_max: Duration,
}

/// The part of the admission state that belongs to one group.
#[derive(Debug)]
pub(super) struct Account {
    /// The memory use of this node at which another replica of the group reaches its limit.
    ceiling: AtomicU64,
    backlog: Arc<Semaphore>,
    /// Admits one command with a `COPY` at a time. A source can grow after its size was read, and otherwise every copy
    /// in flight would add that growth again.
    copies: Arc<Semaphore>,
    /// The permits of commands that may still be applied, but whose results no client is waiting for. The gates limit
    /// their number.
    abandoned: Mutex<Vec<Permit>>,
}

/// The reservation of one command. It is empty for most commands.
#[derive(Debug, Default)]
pub(super) struct Reservation(Option<Box<Permits>>);

#[derive(Debug)]
struct Permits {
    permits: [Option<Permit>; 4],
    /// Set while the command may be in the log without having been applied.
    proposed_to: Option<Arc<Account>>,
}

impl Admission {
    pub(super) fn new(memory: Arc<Memory>, config: &NodeConfig) -> Admission {
        let backlogs = (0..config.cores).map(|_| Arc::default()).collect();
        Admission {
            memory,
            leaders: 1.into(),
            data: Arc::default(),
            scripts: Arc::default(),
            backlogs,
            startup: Startup::default(),
            wait_max: config.proposal_timeout,
        }
    }

    pub(super) fn open_account(&self, core: CoreId) -> Arc<Account> {
        let backlog = Arc::clone(&self.backlogs[usize::from(core.0)]);
        Arc::new(Account { ceiling: UNLIMITED.into(), backlog, copies: Arc::default(), abandoned: Mutex::default() })
    }

    /// Admits a command if it needs no waiting. Otherwise, [`admit`](Admission::admit) must decide.
    pub(super) fn try_admit(&self, account: &Account, draft: &Draft) -> Option<Reservation> {
        let estimate = ResourceEstimate::of(draft);
        if !estimate.copied_keys().is_empty() {
            return None;
        }
        let [time, scripts, data] = self.claims(account, &estimate);
        let mut reservation = Reservation::default();
        if time + scripts + data > 0 {
            let acquire = |semaphore: &Arc<Semaphore>, amount, capacity: &dyn Fn() -> u64| match amount {
                0 => Some(None),
                _ => semaphore.try_acquire(amount, capacity).map(Some),
            };
            reservation = Reservation::new([
                acquire(&account.backlog, time, &backlog_capacity)?,
                acquire(&self.scripts, scripts, &|| self.script_capacity(account))?,
                acquire(&self.data, data, &|| self.data_capacity(account))?,
                None,
            ]);
        }
        let fits = self.has_capacity(account, &estimate) && (scripts == 0 || !self.is_full(account));
        (fits && self.fits_startup_limit(account, &estimate)).then_some(reservation)
    }

    /// Waits until a command can be admitted. If memory is full, the command's scripts are
    /// restricted to reading and deleting instead of being rejected.
    pub(super) async fn admit(&self, group: &Group, draft: &mut Draft) -> Result<Reservation, ErrorText> {
        let (account, mut estimate) = (&*group.account, ResourceEstimate::of(draft));
        let reserve = async {
            let copy_permit = measure_copies(group, draft.slot, &mut estimate).await?;
            if !self.has_capacity(account, &estimate) {
                return Err(self.reject(draft));
            }
            while !self.fits_startup_limit(account, &estimate) {
                Delay::new(REPLAY_POLL_INTERVAL).await;
            }
            Ok(self.reserve(account, &estimate, copy_permit).await)
        };
        let timeout = async {
            Delay::new(self.wait_max).await;
            Err(ErrorText::from(if self.startup.is_over() { BUSY } else { REPLAYING }))
        };
        let mut reservation = or(reserve, timeout).await?;
        let restricts = estimate.script_bytes > 0 && self.is_full(account);
        if !self.has_capacity(account, &estimate) {
            return Err(self.reject(draft));
        }
        if restricts {
            draft.restrict();
            // A restricted script adds no data, so the next script does not have to wait for it.
            reservation.0.iter_mut().for_each(|held| held.permits[1] = None);
        }
        Ok(reservation)
    }

    fn reject(&self, draft: &Draft) -> ErrorText {
        self.memory.count_rejection();
        match draft.operation.is_transaction() {
            true => format!("EXECABORT Transaction discarded because of: {OUT_OF_MEMORY}").into(),
            false => OUT_OF_MEMORY.into(),
        }
    }

    async fn reserve(
        &self,
        account: &Account,
        estimate: &ResourceEstimate,
        copy_permit: Option<Permit>,
    ) -> Reservation {
        let [time, scripts, data] = self.claims(account, estimate);
        let mut permits = [None, None, None, copy_permit];
        if time > 0 {
            permits[0] = Some(account.backlog.acquire(time, backlog_capacity).await);
        }
        if scripts > 0 {
            permits[1] = Some(self.scripts.acquire(scripts, || self.script_capacity(account)).await);
        }
        if data > 0 {
            permits[2] = Some(self.data.acquire(data, || self.data_capacity(account)).await);
        }
        Reservation::new(permits)
    }

    /// The amounts that a command must reserve at the gates for time, scripts and data.
    fn claims(&self, account: &Account, estimate: &ResourceEstimate) -> [u64; 3] {
        let data = (estimate.data_bytes + estimate.bookkeeping_bytes) as u64;
        let is_negligible = data <= self.free_bytes(account) / UNRESERVED_WRITES;
        let time = estimate.time.min(COMMAND_TIME_MAX).as_micros() as u64;
        [time, estimate.script_bytes as u64, if is_negligible { 0 } else { data }]
    }

    fn has_capacity(&self, account: &Account, estimate: &ResourceEstimate) -> bool {
        let (used, limit) = (self.memory.usage.bytes(), self.limit(account));
        let fits = |bytes: usize, limit: u64| bytes == 0 || used + bytes as u64 <= limit;
        fits(estimate.data_bytes, limit)
            && fits(estimate.bookkeeping_bytes, limit.saturating_add(limit / BOOKKEEPING_DIVISOR))
    }

    fn fits_startup_limit(&self, account: &Account, estimate: &ResourceEstimate) -> bool {
        let bytes = estimate.data_bytes + estimate.bookkeeping_bytes + estimate.script_bytes;
        self.startup.try_grant(bytes, || self.limit(account))
    }

    fn is_full(&self, account: &Account) -> bool {
        self.free_bytes(account) == 0
    }

    /// Scripts may reserve three quarters of this leader's share of the free memory.
    fn script_capacity(&self, account: &Account) -> u64 {
        3 * self.data_capacity(account)
    }

    /// Other commands may reserve the remaining quarter.
    fn data_capacity(&self, account: &Account) -> u64 {
        self.free_bytes(account) / self.leaders.load(Relaxed) / 4
    }

    /// The free memory of the group's fullest replica.
    fn free_bytes(&self, account: &Account) -> u64 {
        self.limit(account).saturating_sub(self.memory.usage.bytes())
    }

    fn limit(&self, account: &Account) -> u64 {
        self.memory.limit().min(account.ceiling.load(Relaxed))
    }
}

fn backlog_capacity() -> u64 {
    BACKLOG_MAX.as_micros() as u64
}

/// Adds the values that a command copies to its estimate. If it copies any, returns the group's permit for copying.
async fn measure_copies(
    group: &Group,
    slot: u16,
    estimate: &mut ResourceEstimate,
) -> Result<Option<Permit>, ErrorText> {
    if estimate.copied_keys().is_empty() {
        return Ok(None);
    }
    let permit = group.account.copies.acquire(1, || 1).await;
    let source_bytes = if estimate.script_bytes > 0 {
        // A script in the same transaction can rename any key of the slot to a source.
        group.clock.lock().memory.bytes() as usize
    } else {
        largest_size(group, slot, estimate.copied_keys()).await?
    };
    estimate.add_copies(source_bytes);
    Ok(Some(permit))
}

/// Reads the size of the largest of these keys from the leader's replica.
async fn largest_size(group: &Group, slot: u16, keys: &[Box<[u8]>]) -> Result<usize, ErrorText> {
    let query = encode(Operation::Sizes, slot, 0, keys.iter().map(|key| &**key));
    let answer = group.read(ReadMode::Index, query).await.map_err(|error| format!("TRYAGAIN {error}"))?;
    let Reply::List(sizes) = reply(answer) else { unreachable!("the sizes are a list") };
    Ok(sizes.iter().map(|size| if let Reply::Integer(size) = size { *size as usize } else { 0 }).max().unwrap_or(0))
}

impl Account {
    fn abandoned(&self) -> MutexGuard<'_, Vec<Permit>> {
        self.abandoned.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Reservation {
    fn new(permits: [Option<Permit>; 4]) -> Reservation {
        Reservation(Some(Box::new(Permits { permits, proposed_to: None })))
    }

    /// Whether it holds nothing, or only memory for data. All groups of a node reserve that memory from one semaphore.
    pub(super) fn is_only_for_data(&self) -> bool {
        self.0.as_ref().is_none_or(|held| matches!(held.permits, [None, None, Some(_), None]))
    }

    /// Adds the reservation of another command of the same proposal. Both must be [only for data](Self::is_only_for_data).
    pub(super) fn absorb(&mut self, mut other: Reservation) {
        assert!(self.is_only_for_data() && other.is_only_for_data(), "other permits cannot be combined");
        match self.0.as_mut().and_then(|held| held.permits[2].as_mut()) {
            Some(own) => other.0.iter_mut().filter_map(|held| held.permits[2].take()).for_each(|it| own.absorb(it)),
            None => *self = other,
        }
    }

    /// Notes that the command is being proposed. From now on, dropping the reservation does not release it immediately,
    /// because a command stays in the log when its client disconnects or its proposal times out.
    pub(super) fn propose(&mut self, account: &Arc<Account>) {
        if let Some(held) = &mut self.0 {
            held.proposed_to = Some(Arc::clone(account));
        }
    }

    /// Releases the reservation of a command that has been applied or will never be applied.
    pub(super) fn settle(&mut self) {
        if let Some(mut held) = self.0.take() {
            held.proposed_to = None;
        }
    }
}

impl Drop for Permits {
    fn drop(&mut self) {
        if let Some(account) = &self.proposed_to {
            account.abandoned().extend(self.permits.iter_mut().filter_map(Option::take));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::{Gauge, Setting};

    fn call(words: &[&str]) -> Draft {
        Draft::new(Operation::MeteredCall, 0, words.iter().map(|word| word.as_bytes()), None)
    }

    fn node(setting: Setting) -> (Admission, Arc<Account>) {
        let admission =
            Admission::new(Arc::new(Memory::new(setting)), &NodeConfig { cores: 1, ..NodeConfig::default() });
        admission.startup.finish();
        let account = admission.open_account(CoreId(0));
        (admission, account)
    }

    fn admit_all(admission: &Admission, account: &Account, draft: &Draft) -> Vec<Reservation> {
        std::iter::from_fn(|| admission.try_admit(account, draft)).take(1000).collect()
    }

    #[test]
    fn the_backlog_of_scripts_is_bounded_and_does_not_delay_plain_writes() {
        let (admission, account) = node(Setting::Unlimited);
        let backlog = admit_all(&admission, &account, &call(&["eval", "return 1", "1", "k"]));
        assert_eq!(backlog.len(), 100);
        let plain = admission.try_admit(&account, &call(&["hset", "k", "a", "1"]));
        assert!(plain.is_some_and(|reservation| reservation.0.is_none()));
    }

    #[test]
    fn a_proposed_command_keeps_its_reservation_until_it_is_settled() {
        let (admission, account) = node(Setting::Bytes(10 << 20));
        let large = call(&["setrange", "k", "8000000", "x"]);
        for settles in [true, false] {
            let mut reservation = admission.try_admit(&account, &large).unwrap();
            reservation.propose(&account);
            if settles {
                reservation.settle();
            }
            drop(reservation);
            assert_eq!(admission.try_admit(&account, &large).is_some(), settles);
        }
        account.abandoned().clear();
        assert!(admission.try_admit(&account, &large).is_some());
    }

    #[test]
    fn a_combined_reservation_holds_the_memory_of_all_its_commands_until_it_is_settled() {
        let (admission, account) = node(Setting::Bytes(1 << 20));
        let write = call(&["hset", "k", "field", &"x".repeat(5000)]);
        let reservations = admit_all(&admission, &account, &write);
        let (admitted, mut combined) = (reservations.len(), Reservation::default());
        assert!((2..1000).contains(&admitted), "{admitted}");
        reservations.into_iter().chain([Reservation::default()]).for_each(|reservation| combined.absorb(reservation));
        assert!(admission.try_admit(&account, &write).is_none());
        combined.settle();
        assert_eq!(admit_all(&admission, &account, &write).len(), admitted);
    }

    #[test]
    fn the_reservations_of_all_leaders_fit_into_the_free_memory() {
        let (admission, account) = node(Setting::Bytes(2 << 30));
        let mut replica = Gauge::new(Arc::clone(&admission.memory.usage));
        replica.set(1 << 30);
        admission.leaders.store(3, Relaxed);
        let strings = admit_all(&admission, &account, &call(&["setrange", "k", "8000000", "x"]));
        let scripts = admit_all(&admission, &account, &call(&["eval", "return 1", "1", "k"]));
        let reserved = 3 * (strings.len() * 8_000_000 + scripts.len() * 32_000_000);
        assert!((900 << 20..=1 << 30).contains(&reserved), "{reserved}");
    }
}
