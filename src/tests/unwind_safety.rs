//! Tests that released types with locks can still be used in `catch_unwind`.

use std::panic::{RefUnwindSafe, UnwindSafe};

use crate::{admin, observe, policy, secrets, store, upstream};

const fn is_unwind_safe<T: UnwindSafe + RefUnwindSafe>() {}

const _: () = {
    is_unwind_safe::<admin::Callers>();
    is_unwind_safe::<observe::CountedRoutes>();
    is_unwind_safe::<observe::LogThrottle<()>>();
    is_unwind_safe::<policy::Checks>();
    is_unwind_safe::<policy::IssuerKeys>();
    is_unwind_safe::<secrets::ClusterKeys>();
    is_unwind_safe::<secrets::Keyring>();
    is_unwind_safe::<store::Samples>();
    is_unwind_safe::<store::SnapshotDirectory>();
    is_unwind_safe::<upstream::Admission>();
    is_unwind_safe::<upstream::EndpointRegistry>();
    is_unwind_safe::<upstream::ServiceLoad>();
};
