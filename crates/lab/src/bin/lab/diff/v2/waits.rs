//! Clients that wait for something that has not happened yet.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use http::{Method, Response};
use hyper::body::Incoming;

use super::{FORM, Pair};
use crate::diff::gateway::{Answer, Gateway, finish};
use crate::diff::seed::Tally;

/// After this time, the reference has no event for a client.
const SILENCE: Duration = Duration::from_millis(500);
/// Nodes with a TTL of a second end within this time.
const END: Duration = Duration::from_secs(5);

impl Pair {
    /// Waits at both servers while something is changed near the node, and compares the events.
    pub(super) async fn wait(&mut self, tally: &mut Tally) -> Result<()> {
        let urls = self.seen().paths.map(|path| format!("/v2/keys{path}"));
        let is_recursive = self.random.chance(500);
        let waiting = self.begin_wait(&urls, is_recursive).await?;
        let (method, end) = match self.random.weighted(&[4, 4, 2, 2]) {
            0 => (Method::PUT, "?value=w"),
            1 => (Method::PUT, "/child?value=w"),
            2 => (Method::DELETE, "?recursive=true"),
            // The directory above, if there is one.
            _ => (Method::DELETE, "/..?recursive=true"),
        };
        let changed = urls.map(|url| match end.strip_prefix("/..") {
            Some(end) => format!("{}{end}", url.rsplit_once('/').map_or("", |(above, _)| above)),
            None => url + end,
        });
        let answer = self.step(&method, &changed, &Default::default(), FORM, tally).await?;
        if answer.status >= 300 {
            return Ok(());
        }
        self.finish_wait(waiting, SILENCE, tally).await.map(drop)
    }

    /// Writes a node that ends soon, and waits for its end at both servers.
    pub(super) async fn expire(&mut self, tally: &mut Tally) -> Result<()> {
        let urls = self.seen().paths.map(|path| format!("/v2/keys{path}"));
        // etcd 2.0 does not say that an expired node was a directory.
        let form = if self.is_late && self.random.chance(500) {
            "prevExist=false&dir=true&ttl=1"
        } else {
            "value=t&ttl=1"
        };
        let forms = [form, form].map(str::to_owned);
        if self.step(&Method::PUT, &urls, &forms, FORM, tally).await?.status >= 300 {
            return Ok(());
        }
        let is_recursive = self.random.chance(500);
        let waiting = self.begin_wait(&urls, is_recursive).await?;
        if !waiting[0].status().is_success() {
            // The user may only write. The node has to be gone before the next request all the same.
            tokio::time::sleep(END).await;
        }
        let has_ended = self.finish_wait(waiting, END, tally).await?;
        if !has_ended {
            bail!("{} did not end", urls[0]);
        }
        Ok(())
    }

    async fn begin_wait(
        &mut self,
        urls: &[String; 2],
        is_recursive: bool,
    ) -> Result<[Response<Incoming>; 2]> {
        let mut heads = Vec::new();
        for (gateway, url) in self.gateways.iter().zip(urls) {
            let mut own = Gateway::open(gateway.port).await?;
            own.authorization.clone_from(&gateway.authorization);
            let url = format!("{url}?wait=true&recursive={is_recursive}");
            heads.push(own.begin(Method::GET, &url, "", "").await.with_context(|| url.clone())?);
        }
        heads.try_into().ok().context("two servers")
    }

    /// Compares the events, or that there are none. Returns whether there were some.
    async fn finish_wait(
        &mut self,
        [reference, subject]: [Response<Incoming>; 2],
        silence: Duration,
        tally: &mut Tally,
    ) -> Result<bool> {
        let reference = tokio::time::timeout(silence, finish(reference)).await;
        let Ok(reference) = reference else {
            let subject = tokio::time::timeout(Duration::from_millis(20), finish(subject)).await;
            tally.count("wait", "silence");
            return match subject {
                Err(_silence) => Ok(false),
                Ok(answer) => bail!("only the subject has an event: {:?}", answer?),
            };
        };
        let (reference, subject): (Answer, Answer) =
            (reference?, finish(subject).await.context("only the reference has an event")?);
        tally.count("wait", &reference.status.to_string());
        self.check(&reference, &subject).context("a wait")?;
        Ok(true)
    }
}
