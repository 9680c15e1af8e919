//! A RESP2 and RESP3 client that keeps every reply as it was sent.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

use meridian_tests::{Cluster, PATIENCE};

/// A reply.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Value {
    /// A status, null or double, with its type byte.
    Line(String),
    Error(String),
    Integer(i64),
    Bulk(String),
    /// An array, set or flattened map, with its type byte.
    List(char, Vec<Self>),
}

impl Value {
    pub(crate) fn text(&self) -> Option<&str> {
        if let Self::Bulk(text) = self { Some(text) } else { None }
    }

    /// A number that was stored as a string; 0 if it is missing.
    pub(crate) fn number(&self) -> i64 {
        assert!(self.is_null() || self.text().is_some(), "{self:?}");
        self.text().map_or(0, |text| text.parse().unwrap())
    }

    pub(crate) fn items(&self) -> &[Self] {
        let Self::List(_, items) = self else { panic!("no list: {self:?}") };
        items
    }

    pub(crate) fn is_ok(&self) -> bool {
        matches!(self, Self::Line(line) if line == "+OK")
    }

    pub(crate) fn is_null(&self) -> bool {
        matches!(self, Self::Line(line) if ["$-1", "*-1", "_"].contains(&line.as_str()))
    }
}

fn encoded(words: &[&str]) -> String {
    let add = |request: String, word: &&str| request + &format!("${}\r\n{word}\r\n", word.len());
    words.iter().fold(format!("*{}\r\n", words.len()), add)
}

pub(crate) struct Client(BufReader<TcpStream>);

impl Client {
    pub(crate) fn connect(address: &str) -> Self {
        Self::over(TcpStream::connect(address).unwrap())
    }

    pub(crate) fn over(stream: TcpStream) -> Self {
        stream.set_nodelay(true).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        Self(BufReader::new(stream))
    }

    /// One client for each node.
    pub(crate) fn of_each(cluster: &Cluster) -> Vec<Self> {
        cluster.nodes().unwrap().iter().map(|node| Self::connect(&node.resp)).collect()
    }

    /// Sends commands, separated by `;`, as one pipeline. Words are separated by spaces.
    pub(crate) fn write(&mut self, commands: &str) {
        let encode = |command: &str| encoded(&command.split(' ').collect::<Vec<_>>());
        let request: String = commands.split(';').map(encode).collect();
        self.0.get_mut().write_all(request.as_bytes()).unwrap();
    }

    /// Sends a pipeline and reads its replies.
    pub(crate) fn pipeline(&mut self, commands: &str) -> Vec<Value> {
        self.write(commands);
        commands.split(';').map(|_| self.read()).collect()
    }

    /// Whether the server closes the connection without another reply.
    pub(crate) fn is_closed(&mut self) -> bool {
        self.0.fill_buf().unwrap().is_empty()
    }

    /// The last reply to a pipeline.
    pub(crate) fn tell(&mut self, commands: &str) -> Value {
        self.pipeline(commands).pop().unwrap()
    }

    /// Sends one command, whose words may contain anything.
    pub(crate) fn send(&mut self, words: &[&str]) -> Value {
        self.0.get_mut().write_all(encoded(words).as_bytes()).unwrap();
        self.read()
    }

    pub(crate) fn read(&mut self) -> Value {
        let mut line = String::new();
        assert_ne!(self.0.read_line(&mut line).unwrap(), 0, "the server closed the connection");
        let line = line.trim_end();
        let (kind, rest) = (char::from(line.as_bytes()[0]), &line[1..]);
        match (kind, rest.parse::<usize>()) {
            ('-', _) => Value::Error(rest.to_owned()),
            (':', _) => Value::Integer(rest.parse().unwrap()),
            ('$', Ok(length)) => {
                let mut bytes = vec![0; length + 2];
                self.0.read_exact(&mut bytes).unwrap();
                let bytes = &bytes[..length];
                let escaped = |_| bytes.escape_ascii().to_string();
                Value::Bulk(str::from_utf8(bytes).map_or_else(escaped, str::to_owned))
            }
            ('*' | '~' | '%', Ok(count)) => {
                let count = if kind == '%' { 2 * count } else { count };
                Value::List(kind, (0..count).map(|_| self.read()).collect())
            }
            _ => Value::Line(line.to_owned()),
        }
    }
}
