//! `GET /v1/state/follow` gives the batches and the cursors of `holdfast state follow`.
// guarantee: follow

use std::io::{BufRead as _, BufReader, Write as _};

use anyhow::{Context as _, ensure};
use holdfast_client::Row;
use holdfast_cluster_tests::{Child, Cluster, HANG, Options};
use serde_json::Value;

use super::{Caller, Transport, expect, roles, shell};

/// The answer to a request for a stream.
pub(crate) struct Stream(BufReader<Box<dyn Transport>>);

impl Stream {
    /// Asks with HTTP/1.0, whose answer has no chunks, and reads the head. `last_id` may be empty.
    pub(crate) fn open(caller: &Caller, query: &str, last_id: &str) -> anyhow::Result<Stream> {
        let (mut connection, token) =
            (caller.connect()?, caller.token.as_deref().unwrap_or_default());
        let headers = format!("Authorization: Bearer {token}\r\nLast-Event-ID: {last_id}\r\n");
        write!(connection, "GET /v1/state/follow?{query}&timeout=1m HTTP/1.0\r\n{headers}\r\n")?;
        let mut stream = Stream(BufReader::new(connection));
        let head = Vec::from_iter(std::iter::from_fn(|| stream.line().filter(|it| !it.is_empty())));
        for line in [
            "HTTP/1.0 200 OK",
            "content-type: text/event-stream; charset=utf-8",
            "x-accel-buffering: no",
        ] {
            ensure!(head.iter().any(|it| it == line), "{head:?}");
        }
        Ok(stream)
    }

    /// The next line; `None` once the connection has ended.
    fn line(&mut self) -> Option<String> {
        let mut line = String::new();
        self.0.read_line(&mut line).ok()?;
        Some(line.strip_suffix('\n')?.trim_end_matches('\r').to_owned())
    }

    /// Reads up to the first line with this start, and returns the rest of that line.
    pub(crate) fn until(&mut self, start: &str) -> anyhow::Result<String> {
        let began = std::time::Instant::now();
        while let Some(line) = self.line() {
            if let Some(rest) = line.strip_prefix(start) {
                return Ok(rest.to_owned());
            }
            assert!(began.elapsed() < HANG, "the stream goes on without {start:?}");
        }
        anyhow::bail!("the stream has ended before {start:?}")
    }

    /// The `data` of the next event, whose `id` must be its cursor.
    pub(crate) fn data(&mut self) -> anyhow::Result<String> {
        let (id, data) = (self.until("id: ")?, self.until("data: ")?);
        ensure!(cursor(&data)? == id && self.line().as_deref() == Some(""), "{id} {data}");
        Ok(data)
    }
}

fn cursor(data: &str) -> anyhow::Result<String> {
    Ok(serde_json::from_str::<Value>(data)?["cursor"].as_str().context("a cursor")?.to_owned())
}

/// Checks that the next batches of a stream are what the command prints after a cursor, and returns them.
async fn as_printed(
    cluster: &Cluster,
    stream: &mut Stream,
    after: &str,
    count: usize,
) -> anyhow::Result<Vec<String>> {
    let script = "exec holdfast state follow o --namespace 'a b:c' -o jsonl --after \"$0\"";
    let mut command = Child::start(shell(cluster)?.args(["-c", script, after]))?;
    let mut batches = Vec::new();
    for _ in 0..count {
        let printed = tokio::time::timeout(HANG, command.lines.recv()).await?.context("a line")?;
        let sent = stream.data()?;
        // Line readers would split the event at these.
        ensure!(!sent.contains(['\u{85}', '\u{2028}', '\u{2029}']), "{sent:?}");
        // The stream may have begun earlier, and so caught up earlier.
        let unmarked = |line: &str| line.replace("\"caught_up\":true", "\"caught_up\":false");
        assert_eq!(unmarked(&sent), unmarked(&printed));
        batches.push(sent);
    }
    Ok(batches)
}

#[tokio::test(flavor = "multi_thread")]
async fn it_starts_and_resumes_like_the_command() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let (caller, query) = (&Caller::of(&cluster, 0), "object=o&namespace=a+b:c");
    let mut early = Stream::open(caller, query, "")?;
    expect(caller, 201, "PUT /v1/state?object=o&key=of-another-namespace", &[], "1")?;
    let state = cluster.client().with_namespace("a b:c").state();
    let object = state.get_object_id("o", "cli").await?;
    state.set(object, "z", "1").await?;
    let first = cursor(&as_printed(&cluster, &mut early, "", 1).await?[0])?;
    for (key, value) in
        [("a", &b"1"[..]), ("b\n", &b"\xff"[..]), ("a", "\r\né\u{85}\u{2028}\u{2029}".as_bytes())]
    {
        state.set(object, key, value).await?;
    }
    let row = |name: &str| Row::Value { object, name: name.to_owned(), bytes: Vec::new() };
    state.import(vec![row("d"), row("c")]).await?;
    state.delete(object, "z").await?;
    let changes = as_printed(&cluster, &mut early, &first, 5).await?;
    as_printed(&cluster, &mut Stream::open(caller, query, "")?, "", 3).await?;
    let resume = format!("{query}&after=%EF%BB%BF{}%0A", first.replace('%', "%25"));
    state.get_object_id("unrelated", "cli").await?;
    for (query, count) in [(query, 3), (&resume, 5)] {
        let mut stream = Stream::open(caller, query, "")?;
        for nth in 1..=count {
            assert_eq!(stream.data()?.contains("\"caught_up\":true"), nth == count);
        }
    }
    assert_eq!(Stream::open(caller, &resume, "")?.data()?, changes[0]);
    assert_eq!(Stream::open(caller, &resume, &cursor(&changes[2])?)?.data()?, changes[3]);
    early.until(": alive")?;

    cluster.stop(0).await?;
    // Some clients would make an empty event of a blank line after a comment.
    let rest = Vec::from_iter(std::iter::from_fn(|| early.line()).filter(|it| it != ": alive"));
    assert_eq!(rest, [": the stream ends: this node is stopping"]);
    cluster.start_node(0)?;
    cluster.written_everywhere().await?;
    // Only a delete is newer than the second cursor, so its gap has an empty batch.
    for (after, count) in [(first, 3), (cursor(&changes[3])?, 1)] {
        let mut stream = Stream::open(caller, query, &after)?;
        let batch: Value = serde_json::from_str(&stream.data()?)?;
        assert_eq!((&batch["after_gap"], batch["items"][0].is_null()), (&true.into(), count == 1));
        for _ in 1..count {
            ensure!(stream.data()?.contains("\"after_gap\":false"));
        }
        if count == 1 {
            state.set(object, "live", "1").await?;
            ensure!(stream.data()?.contains("\"live\""));
        }
    }
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn it_refuses_foreign_cursors_and_ends_with_its_object_or_credential() -> anyhow::Result<()> {
    let cluster = Cluster::start_secured(1).await?;
    let (admin, reader) = (&Caller::of(&cluster, 0), roles::add(&cluster, "reader --read-only")?);
    let put = |object: &str| {
        expect(admin, 201, &format!("PUT /v1/state?object={object}&key=k"), &[], "1")
    };
    let refusal = |status, object: &str, after: &str| {
        let line = format!("GET /v1/state/follow?object={object}&after={after}");
        expect(admin, status, &line, &[], "")?.refusal(status)
    };
    put("o").and(put("other"))?;
    let (mut own, mut readers) =
        (Stream::open(admin, "object=o", "")?, Stream::open(&reader, "object=o", "")?);
    let after = cursor(&own.data()?)?;
    for (object, after) in [("o", "12"), ("o", &*format!("{after}000000")), ("other", &*after)] {
        assert_eq!(refusal(400, object, after)?, "bad-request");
    }
    assert_eq!(refusal(410, "o", &format!("f{}", &after[1..]))?, "foreign-cluster");

    readers.data()?;
    cluster.succeed(&["clients", "remove", "reader"])?;
    ensure!(readers.data().is_err());
    cluster.succeed(&["state", "drop", "o", "--force"])?;
    own.until(": the stream ends: ")?;
    assert_eq!(refusal(404, "o", &after)?, "absent");
    put("o")?;
    assert_eq!(refusal(400, "o", &after)?, "bad-request");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_batches_tell_a_quiet_object_from_an_outage() -> anyhow::Result<()> {
    let cluster = Cluster::shared().await?;
    let (caller, object) =
        (&Caller::of(&cluster, 0), format!("object=o&namespace={}", cluster.namespace()));
    let mut early = Stream::open(caller, &format!("{object}&progress=true"), "")?;
    let absent = r#"{"after_gap":false,"caught_up":true,"cursor":null,"items":[],"revision":"0","#;
    ensure!(early.until("data: ")?.starts_with(absent));
    expect(caller, 201, &format!("PUT /v1/state?{object}&key=k"), &[], "1")?;
    let first = early.data()?;
    ensure!(first.contains(r#""caught_up":false"#) && first.contains(r#""key":"k""#), "{first}");

    let mut resumed = Stream::open(caller, &format!("{object}&progress=true"), &cursor(&first)?)?;
    for is_first in [true, false] {
        let batch: Value = serde_json::from_str(&resumed.data()?)?;
        assert_eq!((&batch["caught_up"], batch["items"].get(0)), (&is_first.into(), None));
    }
    cluster.finish().await
}
