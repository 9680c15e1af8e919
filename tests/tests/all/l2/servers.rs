//! Cache servers that a test starts, and direct access to their entries.
#![allow(clippy::disallowed_methods, reason = "these tests run processes")]

use std::io::{BufRead, BufReader, ErrorKind, Write};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use meridian_cache::Backend;
use meridian_tests::eventually;
use meridian_tests::release::free_address;
use rustix::process::{Pid, Signal, kill_process};

/// A server process. Dropping it kills the process.
pub(super) struct CacheServer {
    pub(super) backend: Backend,
    pub(super) address: String,
    process: Child,
}

impl CacheServer {
    /// Starts servers. Without the program, it says that `test` is skipped and returns `None`.
    pub(super) async fn start(
        backend: Backend,
        count: usize,
        test: &str,
    ) -> Result<Option<Vec<Self>>> {
        let mut servers = Vec::new();
        for _ in 0..count {
            let address = free_address()?;
            let process = match spawn(backend, &address) {
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    meridian_tests::skip(test, &format!("{} is not installed", program(backend)))?;
                    return Ok(None);
                }
                process => process?,
            };
            let mut server = Self { backend, address, process };
            server.listening().await?;
            servers.push(server);
        }
        Ok(Some(servers))
    }

    async fn listening(&mut self) -> Result<()> {
        eventually("a cache server listens", async || TcpStream::connect(&self.address).is_ok())
            .await?;
        ensure!(self.process.try_wait()?.is_none(), "another program has {}", self.address);
        Ok(())
    }

    pub(super) fn signal(&self, signal: Signal) -> Result<()> {
        Ok(kill_process(Pid::from_child(&self.process), signal)?)
    }

    /// Replaces the server with an empty one.
    pub(super) async fn restart(&mut self) -> Result<()> {
        self.process.kill()?;
        self.process.wait()?;
        self.process = spawn(self.backend, &self.address)?;
        self.listening().await
    }

    pub(super) fn redis(&self) -> Result<redis::Connection> {
        Ok(redis::Client::open(format!("redis://{}", self.address))?.get_connection()?)
    }

    /// Sends a Memcached command, and returns the lines of the reply before `last`.
    fn memcached(&self, command: &[u8], last: &str) -> Result<Vec<String>> {
        let mut stream = TcpStream::connect(&self.address)?;
        stream.write_all(command)?;
        let mut lines = Vec::new();
        for line in BufReader::new(stream).lines() {
            match line? {
                line if line == last => return Ok(lines),
                line if line.starts_with("BUSY") => return self.memcached(command, last),
                line => lines.push(line),
            }
        }
        None.context("the reply ended early")
    }

    pub(super) fn names(&self) -> Result<Vec<String>> {
        if self.backend == Backend::Redis {
            return Ok(redis::cmd("KEYS").arg("*").query(&mut self.redis()?)?);
        }
        let items = self.memcached(b"lru_crawler metadump hash\r\n", "END")?;
        let names = items.iter().filter_map(|item| item.strip_prefix("key=")?.split(' ').next());
        Ok(names.map(|name| name.replace("%3A", ":")).collect())
    }

    /// Gives every entry this value.
    pub(super) fn overwrite_all(&self, value: &[u8]) -> Result<()> {
        for name in self.names()? {
            if self.backend == Backend::Redis {
                redis::cmd("SET").arg(name).arg(value).exec(&mut self.redis()?)?;
            } else {
                let head = format!("set {name} 0 0 {}\r\n", value.len());
                self.memcached(&[head.as_bytes(), value, b"\r\n"].concat(), "STORED")?;
            }
        }
        Ok(())
    }
}

impl Drop for CacheServer {
    fn drop(&mut self) {
        // The process may have exited already.
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

fn program(backend: Backend) -> &'static str {
    match backend {
        Backend::Redis => "redis-server",
        Backend::Memcached => "memcached",
    }
}

fn spawn(backend: Backend, address: &str) -> std::io::Result<Child> {
    let (host, port) = address.split_once(':').unwrap();
    let mut command = Command::new(program(backend));
    match backend {
        Backend::Redis => command.args(["--bind", host, "--port", port, "--save", ""]),
        // It refuses to run as root without -u, and ignores -u otherwise.
        Backend::Memcached => command.args(["-l", host, "-p", port, "-t", "1", "-u", "nobody"]),
    };
    command.stdin(Stdio::null()).stdout(Stdio::null()).spawn()
}
