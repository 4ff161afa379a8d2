//! Checks a request before it is decoded. An input has the number of a call, a count, and a request. The request is
//! repeated that often, which protobuf reads as one request with longer lists.
//!
//! If a request passes, it must also pass as prost has understood it. Otherwise some items were not counted.

#![no_main]

use std::sync::LazyLock;

use anyhow::{Context as _, Result};
use holdfast_node::fuzz::predecode;
use holdfast_proto::{peer, v1};
use prost::Message;

/// Enough for more empty items than most lists may have.
const REPEATED_BYTES_MAX: usize = 10_000;

type Recode = fn(&[u8]) -> Result<Vec<u8>>;

/// The path of each call with lists, and a function that decodes its request and encodes it again.
static CALLS: LazyLock<Vec<(&str, Recode)>> = LazyLock::new(|| {
    let mut calls = Vec::<(&str, Recode)>::new();
    calls.extend([
        ("/holdfast.peer.v1.Peer/Hello", recode::<peer::HelloRequest> as Recode),
        ("/holdfast.peer.v1.Peer/StreamAppend", recode::<peer::AppendRequest>),
        ("/holdfast.peer.v1.Peer/Events", recode::<peer::EventsRequest>),
    ]);
    macro_rules! add {
        ($kind:ident $path:literal $name:literal $server:ident::$service:ident $module:ident::$client:ident
            $method:ident($request:ident) $($rest:tt)*) => {
            calls.push(($path, recode::<v1::$request>))
        };
    }
    holdfast_proto::for_each_call!(add);
    // A call without lists is not checked, so even a broken body passes.
    calls.retain(|(path, _)| check(path, &[0]).is_err());
    calls
});

holdfast_fuzz::target!(seeds, run);

fn seeds() -> Result<Vec<Vec<u8>>> {
    let save = |keys: u8| {
        let metadata = (0..keys).map(|key| (key.to_string(), String::new())).collect();
        let record = Some(v1::ObjectRecord { metadata, ..Default::default() });
        let objects = vec![v1::SmallObject { record, ..Default::default() }];
        v1::SaveObjectsRequest { objects, ..Default::default() }.encode_to_vec()
    };
    let ids = v1::RemoveObjectsRequest { ids: vec![1, 2, 3, 300], ..Default::default() };
    let names = v1::GetStateManyRequest { names: vec!["a".to_owned()], ..Default::default() };
    let events = peer::EventsRequest { events: vec![Default::default(); 2] };
    let calls = v1::ExchangeRequest { calls: vec![Default::default(); 2] };
    let lists = [
        ("/SaveObjects", 1, save(1)),
        ("/SaveObjects", 0, save(64)),
        ("/RemoveObjects", 255, ids.encode_to_vec()),
        ("/GetStateMany", 255, names.encode_to_vec()),
        ("/Events", 0, events.encode_to_vec()),
        ("/Exchange", 0, calls.encode_to_vec()),
    ];
    let empty = CALLS.iter().map(|(path, _)| (*path, 0, Vec::new()));
    let seed = |(name, repeats, request): (&str, u8, Vec<u8>)| {
        let call = CALLS.iter().position(|(path, _)| path.ends_with(name)).context("no call")?;
        Ok([&[u8::try_from(call)?, repeats], &request[..]].concat())
    };
    empty.chain(lists).map(seed).collect()
}

fn run(input: &[u8]) -> Result<()> {
    let (&[call, repeats], request) = input.split_first_chunk().context("too short")?;
    let (path, recode) = CALLS[usize::from(call) % CALLS.len()];
    // As a whole body, the input also chooses the lengths of the messages.
    drop(check(path, request));
    let repeats = usize::from(repeats).min(REPEATED_BYTES_MAX / input.len());
    let request = request.repeat(1 + repeats);
    check(path, &body(&request)?)?;
    check(path, &body(&recode(&request)?)?).expect("all items were counted");
    Ok(())
}

/// Sends a body in three frames.
fn check(path: &str, body: &[u8]) -> Result<()> {
    let frames: Vec<_> = body.chunks(body.len() / 3 + 1).collect();
    assert_eq!(predecode(path, &frames)?, body);
    Ok(())
}

fn body(request: &[u8]) -> Result<Vec<u8>> {
    Ok([&[0][..], &u32::try_from(request.len())?.to_be_bytes(), request].concat())
}

fn recode<R: Message + Default>(request: &[u8]) -> Result<Vec<u8>> {
    Ok(R::decode(request)?.encode_to_vec())
}
