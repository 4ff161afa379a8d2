//! Clients that look up, use and remove the same few objects.

use anyhow::bail;
use holdfast_client::Applied;
use holdfast_cluster_tests::{boot_us, millis, scale};
use holdfast_history::{IdCall, Saw};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use super::Run;

const NAMES: usize = 2;
const CLASS: &str = "Removed";

/// The namespace of the removers, in which no master lives and nobody watches.
fn namespace(run: &str) -> String {
    format!("{run}-removed")
}

pub(super) async fn go_on(run: Run, number: usize) -> anyhow::Result<()> {
    let client = run.client(number).with_namespace(&namespace(&run.namespace));
    let mut random = SmallRng::seed_from_u64(run.seed.wrapping_sub(number as u64));
    while !*run.over.borrow() {
        let name = format!("name-{}", random.random_range(0..NAMES));
        let record = |id, invoked_us, saw| {
            let (name, returned_us) = (name.clone(), boot_us());
            run.recorder.id(IdCall { name, id, invoked_us, returned_us, saw });
        };
        let invoked_us = boot_us();
        let found = client.state().get_object_id(&name, CLASS).await;
        // A node that has waited in vain for a leader may return a removed id. It waits for a third of the time-out or more.
        let is_confirmed =
            u128::from(boot_us() - invoked_us) < client.call_timeout().as_micros() / 4;
        found.iter().filter(|_| is_confirmed).for_each(|id| record(*id, invoked_us, Saw::Present));
        tokio::time::sleep(millis(random.random_range(0..60) * scale(1, 3))).await;
        let Ok(id) = found else { continue };
        let (invoked_us, removes) = (boot_us(), random.random_ratio(1, 3));
        let answer = match removes {
            true => client.removal().remove_object(id).await.map(|()| Saw::Removed),
            false => client.state().add(id, "uses", 1).await.map(|_| Saw::Present),
        };
        match answer {
            Ok(saw) => record(id, invoked_us, saw),
            Err(error) if error.reason() == Some("UNKNOWN_OBJECT") => {
                record(id, invoked_us, Saw::Absent);
            }
            Err(error) if error.reason().is_some() => bail!("object {id}: {error}"),
            Err(error) if removes && error.applied() == Applied::Unknown => {
                record(id, invoked_us, Saw::PerhapsRemoved);
            }
            Err(_) => {}
        }
    }
    Ok(())
}
