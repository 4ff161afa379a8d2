//! The sizes of the store's seeded tests, which are slow without optimisation.

/// Returns `system` if `HOLDFAST_TIER=system`, as in `scripts/test --all` and `scripts/dev/full-size`, and `quick` otherwise.
pub(super) fn by_tier<T>(system: T, quick: T) -> T {
    if std::env::var_os("HOLDFAST_TIER").is_some_and(|tier| tier == "system") {
        system
    } else {
        quick
    }
}
