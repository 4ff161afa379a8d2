//! What the fuzz targets share. `scripts/dev/fuzz` runs them.
//!
//! A target has two functions. `seeds` makes inputs with Holdfast's own encoders. `run` repairs an input's checksums,
//! and decodes it. It returns an error if the decoder refuses the input, and panics on a finding.
//!
//! Invariant: `run` accepts every seed. So a target whose repairs no longer match the format fails at its start.

#![cfg(feature = "fuzz")]

pub mod histories;
pub mod rows;

#[expect(dead_code, reason = "only the commands are needed")]
#[path = "../../machine/tests/released"]
mod released {
    pub(crate) mod commands;
    mod commits;
    mod fences;
    mod keyed;
    mod replies;
}
#[path = "../../machine/tests/script/mod.rs"]
mod script;
#[expect(dead_code, reason = "the scripts need only a part")]
#[path = "../../machine/tests/support/mod.rs"]
mod support;

use std::alloc::System;
use std::path::Path;
use std::{fs, panic};

use anyhow::{Context as _, Result};
use cap::Cap;

/// Separates the parts of an input. Unlike a length, it stays valid when a mutation inserts or removes bytes.
pub const SEPARATOR: &[u8] = b"\xf7|~|";
/// The memory that one input may take. Decoders reserve up to 16 MiB for a length that the input declares.
const MEMORY_BYTES_MAX: usize = 24 << 20;

#[global_allocator]
static MEMORY: Cap<System> = Cap::new(System, usize::MAX);

type Run = fn(&[u8]) -> Result<()>;

/// Defines a fuzz target by its two functions.
#[macro_export]
macro_rules! target {
    ($seeds:ident, $run:ident) => {
        libfuzzer_sys::fuzz_target!(
            init: $crate::start(env!("CARGO_BIN_NAME"), $seeds, $run).expect("the seeds are valid"),
            |input| drop($crate::within_memory($run, input))
        );
        libfuzzer_sys::fuzz_mutator!(|buffer: &mut [u8], size: usize, size_max: usize, random: u32| {
            $crate::widen(&mut buffer[..size_max], size, random as usize)
                .unwrap_or_else(|| libfuzzer_sys::fuzzer_mutate(buffer, size, size_max))
        });
    };
}

/// Checks the seeds, and adds them to the target's corpus.
pub fn start(target: &str, seeds: fn() -> Result<Vec<Vec<u8>>>, run: Run) -> Result<()> {
    // A backtrace takes more memory than an input may.
    let report = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        MEMORY.set_limit(usize::MAX).expect("less is allocated");
        report(panic);
    }));
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus").join(target);
    fs::create_dir_all(&corpus)?;
    for (nth, seed) in seeds()?.iter().enumerate() {
        let path = corpus.join(format!("seed-{nth}"));
        fs::write(&path, seed)?;
        run(seed).with_context(|| format!("decode {}", path.display()))?;
    }
    Ok(())
}

/// Runs one input, and aborts the process if that takes too much memory.
pub fn within_memory(run: Run, input: &[u8]) -> Result<()> {
    MEMORY.set_limit(MEMORY.allocated() + MEMORY_BYTES_MAX).expect("less is allocated");
    run(input)
}

/// One time in eight, replaces a byte of `buffer[..size]` with a huge number, and returns the new size. In bincode, that
/// turns one byte into nine, which libFuzzer's own mutations almost never do.
pub fn widen(buffer: &mut [u8], size: usize, random: usize) -> Option<usize> {
    const U64_FOLLOWS: u8 = 253;
    let number = *[u64::MAX, u64::MAX - 1, 1 << 63, 1 << 32].get(random % 32)?;
    let (at, widened) = ((random / 32).checked_rem(size)?, buffer.get_mut(..size + 8)?);
    widened.copy_within(at + 1..size, at + 9);
    widened[at] = U64_FOLLOWS;
    widened[at + 1..at + 9].copy_from_slice(&number.to_le_bytes());
    Some(widened.len())
}

/// Splits an input at each [`SEPARATOR`]. There is at least one part.
pub fn parts(input: &[u8]) -> Vec<&[u8]> {
    split(input, SEPARATOR)
}

fn split<'a>(mut input: &'a [u8], separator: &[u8]) -> Vec<&'a [u8]> {
    let (mut parts, mut at) = (Vec::new(), 0);
    while at < input.len() {
        if input[at] == separator[0] && input[at..].starts_with(separator) {
            parts.push(&input[..at]);
            (input, at) = (&input[at + separator.len()..], 0);
        } else {
            at += 1;
        }
    }
    parts.push(input);
    parts
}
