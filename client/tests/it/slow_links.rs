//! A large request or answer that moves gets no parallel attempt. The traffic of other calls delays none.

use std::io;
use std::time::Duration;

use holdfast_client::{Client, ClientConfig, Error};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use crate::fake::{Action, Node, SHORT, client, hedging_client, in_time, patient};

/// Passes 1 MB in three seconds or more.
async fn trickle(mut from: OwnedReadHalf, mut to: OwnedWriteHalf) -> io::Result<()> {
    let mut piece = vec![0; 50_000];
    while let length @ 1.. = from.read(&mut piece).await? {
        to.write_all(&piece[..length]).await?;
        tokio::time::sleep(Duration::from_micros(3 * length as u64)).await;
    }
    Ok(())
}

async fn relay(listener: TcpListener, target: String) -> io::Result<()> {
    loop {
        let near = listener.accept().await?.0.into_split();
        let far = TcpStream::connect(&target).await?.into_split();
        tokio::spawn(trickle(near.0, far.1));
        tokio::spawn(trickle(far.0, near.1));
    }
}

#[tokio::test]
async fn moving_transfers_are_sent_once() -> Result<(), Error> {
    let (node, other) = tokio::join!(Node::start(1), Node::start(2));
    let value = "1".repeat(1_000_000);
    client(&[&node]).state().set(1, "old", value.as_str()).await?;
    // A default buffer could take the whole request at once.
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(64 << 10).unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let listener = socket.listen(16).unwrap();
    let endpoints = vec![listener.local_addr().unwrap().to_string(), other.address.clone()];
    tokio::spawn(relay(listener, node.address.clone()));
    let config = ClientConfig { attempt_timeout: SHORT, ..patient(endpoints) };
    let [writer, reader] = [config.clone(), config].map(|config| Client::connect(config).state());
    tokio::try_join!(in_time(writer.set(1, "new", value.as_str())), in_time(reader.get(1, "old")))?;
    assert_eq!(["set_state", "get_state"].map(|call| other.seen(call).len()), [0, 0]);
    Ok(())
}

#[tokio::test]
async fn calls_that_overtake_a_held_one_do_not_delay_its_second_attempt() -> Result<(), Error> {
    let (node, other) = tokio::join!(Node::start(1), Node::start(2));
    node.script(|seen| match seen.call {
        "get_object_id" => Action::Hang,
        "set_state" if seen.value().starts_with("held") => Action::Hang,
        _ => Action::Grant,
    });
    // Each held call has a client to itself, because the first second attempt moves all calls to the other node.
    let beside_traffic = async |is_write: bool| -> Result<(), Error> {
        let state = hedging_client(&[&node, &other]).state();
        let traffic = async {
            for bytes in [2000, 100_000].into_iter().cycle() {
                state.set(1, "key", "1".repeat(bytes)).await?;
                state.get_local(1, "key").await?;
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            Ok(())
        };
        tokio::select! {
            failed = traffic => failed,
            written = state.set(1, "large", "held".repeat(20_000)), if is_write => written.map(drop),
            read = state.find_object_id("a", "A"), if !is_write => read.map(drop),
        }
    };
    tokio::try_join!(in_time(beside_traffic(false)), in_time(beside_traffic(true))).map(drop)
}
