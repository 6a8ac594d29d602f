//! The described protocols of this process. A plan is never removed, so a key can name it in one byte.

use std::sync::{Mutex, OnceLock, PoisonError};

use super::form::FormError;
use super::plan::Plan;
use super::segment::{PlanId, Protocol};

/// Described protocols of one process. There are some thirty built-in ones; a reload that changes a form adds one.
pub(crate) const PLANS_MAX: usize = 250;

static PLANS: [OnceLock<Plan>; PLANS_MAX] = [const { OnceLock::new() }; PLANS_MAX];
/// The number of plans. Locked while one is added.
static COUNT: Mutex<usize> = Mutex::new(0);
/// The protocols that [`named`] finds: one for each name.
static NAMED: Mutex<Vec<Protocol>> = Mutex::new(Vec::new());

impl PlanId {
    #[inline(always)]
    pub fn get(self) -> &'static Plan {
        PLANS[usize::from(self.0)].get().expect("an id exists only after its plan")
    }
}

/// Registers a plan as a protocol. The same plan gives the same protocol.
///
/// # Errors
/// When this process has had [`PLANS_MAX`] different ones.
pub fn know(plan: Plan) -> Result<Protocol, FormError> {
    let protocol = without_name(plan)?;

    let mut named = NAMED.lock().unwrap_or_else(PoisonError::into_inner);
    named.retain(|other| other.name() != protocol.name());
    named.push(protocol);
    Ok(protocol)
}

/// As [`know`], but [`named`] does not find it. So the description in a store never replaces the one that the user has given.
pub fn without_name(plan: Plan) -> Result<Protocol, FormError> {
    let mut count = COUNT.lock().unwrap_or_else(PoisonError::into_inner);
    let known = (0..*count).find(|at| PLANS[*at].get() == Some(&plan));
    if let Some(at) = known {
        return Ok(Protocol::Described(PlanId(at as u8)));
    }
    let Some(place) = PLANS.get(*count) else {
        let what = format!("this process has read {PLANS_MAX} different descriptions, which is the limit: restart it");
        return Err(FormError { key: "protocol", what });
    };
    place.get_or_init(|| plan);
    *count += 1;
    Ok(Protocol::Described(PlanId((*count - 1) as u8)))
}

/// The protocol of this name that was described last.
pub fn named(name: &str) -> Option<Protocol> {
    NAMED.lock().unwrap_or_else(PoisonError::into_inner).iter().copied().find(|protocol| protocol.name() == name)
}
