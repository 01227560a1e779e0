//! The `docker` section. No resource can name the socket, because it grants root.

use std::path::PathBuf;

use serde::Deserialize;

use super::ConfigError;
use super::validate::Checked;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DockerFile {
    socket: String,
}

/// The way to this machine's Docker engine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DockerSocket {
    /// The path of a Unix socket.
    Unix(PathBuf),
    /// The `host:port` of a socket proxy.
    Tcp(String),
}

impl DockerFile {
    pub(super) fn resolve(self, is_ephemeral: bool) -> Checked<DockerSocket> {
        let fail = |problem: &str| ConfigError::key("docker.socket", problem);
        if is_ephemeral {
            return Err(fail(
                "an ephemeral node may not report containers; join this node as a learner",
            ));
        }
        let text = self.socket.trim();
        let path = text
            .strip_prefix("unix://")
            .or(text.strip_prefix("unix:"))
            .unwrap_or(text);
        if path.starts_with('/') {
            return Ok(DockerSocket::Unix(path.into()));
        }
        let url = text.parse::<http::Uri>().ok().filter(|url| {
            matches!(url.scheme_str(), Some("http" | "tcp"))
                && url.path() == "/"
                && !text.contains(['@', '?'])
        });
        let address = url.and_then(|url| Some(format!("{}:{}", url.host()?, url.port_u16()?)));
        address
            .map(DockerSocket::Tcp)
            .ok_or_else(|| fail("must be a path such as /var/run/docker.sock, or http://HOST:PORT"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_socket_can_be_written_as_in_docker_host() {
        let read = |text: &str, is_ephemeral| {
            DockerFile {
                socket: text.to_owned(),
            }
            .resolve(is_ephemeral)
            .ok()
        };
        for text in ["/run/a.sock", "unix:///run/a.sock"] {
            assert_eq!(
                read(text, false),
                Some(DockerSocket::Unix("/run/a.sock".into()))
            );
        }
        for text in ["tcp://a_b:2375", "http://a_b:2375/"] {
            assert_eq!(
                read(text, false),
                Some(DockerSocket::Tcp("a_b:2375".to_owned()))
            );
        }
        for text in [
            "",
            "a.sock",
            "https://a:2376",
            "http://a:1/v1",
            "http://u:p@a:1",
        ] {
            assert_eq!(read(text, false), None, "{text}");
        }
        assert_eq!(read("/run/a.sock", true), None);
    }
}
