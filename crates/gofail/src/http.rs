//! gofail's HTTP protocol. It has its own thread and no runtime, so that it answers while a failpoint blocks the member.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use crate::points::{self, NAMES, Points};

const REQUEST_BYTES_MAX: u64 = 64 << 10;
const TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) fn listen(address: &str) -> io::Result<()> {
    let listener = TcpListener::bind(address)?;
    std::thread::Builder::new().name("gofail".to_owned()).spawn(move || {
        for socket in listener.incoming().flatten() {
            let _client_is_gone = serve(&socket);
        }
    })?;
    Ok(())
}

fn serve(mut socket: &TcpStream) -> io::Result<()> {
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.set_write_timeout(Some(TIMEOUT))?;
    let mut reader = BufReader::new(socket.take(REQUEST_BYTES_MAX));
    let (mut first, mut body, mut body_bytes) = (String::new(), String::new(), 0);
    reader.read_line(&mut first)?;
    for line in reader.by_ref().lines() {
        let line = line?;
        let Some((name, value)) = line.split_once(':') else { break };
        if name.eq_ignore_ascii_case("content-length") {
            body_bytes = value.trim().parse().map_err(io::Error::other)?;
        }
    }
    reader.take(body_bytes).read_to_string(&mut body)?;
    let mut words = first.split(' ');
    let (method, path) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
    // Locked until the response is sent, because a `panic` would otherwise end the process first.
    let mut points = points::lock();
    let (status, text) = respond(&mut points, method, path.trim_start_matches('/'), &body);
    let head = format!("HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: {}", text.len());
    socket.write_all(format!("{head}\r\n\r\n{text}").as_bytes())
}

fn respond(points: &mut Points, method: &str, path: &str, body: &str) -> (&'static str, String) {
    let unset = || format!("the failpoint {path:?} is not set");
    let changed = match (method, path) {
        ("GET", _) => {
            return show(points, path)
                .map_or_else(|| ("404 Not Found", unset()), |text| ("200 OK", text));
        }
        ("PUT", "failpoints") => points::set(points, body),
        ("PUT", name) => points::set(points, &format!("{name}={body}")),
        ("DELETE", name) => points.remove(name).map(drop).ok_or_else(unset),
        _ => return ("405 Method Not Allowed", "use GET, PUT or DELETE".to_owned()),
    };
    match changed {
        Ok(()) => ("204 No Content", String::new()),
        Err(error) => ("400 Bad Request", error),
    }
}

fn show(points: &Points, path: &str) -> Option<String> {
    if path.is_empty() {
        let line = |name: &&str| {
            [*name, "=", points.get(*name).map_or("", |terms| &terms.text), "\n"].concat()
        };
        Some(NAMES.iter().map(line).collect())
    } else if let Some(name) = path.strip_suffix("/count") {
        Some(points.get(name)?.count.to_string())
    } else {
        Some(format!("{}\n", points.get(path)?.text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failpoints_are_set_shown_and_removed() {
        let mut points = Points::new();
        for (method, path, body, status, part) in [
            ("PUT", "failpoints", "afterCommit=off;unknown=off", "400", "does not exist"),
            ("GET", "", "", "200", "afterCommit=\n"),
            ("PUT", "afterCommit", "sleep(1)\n", "204", ""),
            ("GET", "", "", "200", "afterCommit=sleep(1)\n"),
            ("GET", "afterCommit/count", "", "200", "0"),
            ("DELETE", "afterCommit", "", "204", ""),
            ("DELETE", "afterCommit", "", "400", "not set"),
            ("GET", "afterCommit", "", "404", "not set"),
        ] {
            let response = respond(&mut points, method, path, body);
            assert!(
                response.0.starts_with(status) && response.1.contains(part),
                "{method} {path}: {response:?}"
            );
        }
    }
}
