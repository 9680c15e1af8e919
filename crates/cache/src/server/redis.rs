//! Redis as a cache server. It has no CAS token, so the first bytes of a value serve as one.

use std::time::Duration;

use bytes::Bytes;
use redis::aio::MultiplexedConnection;
use redis::io::tcp::TcpSettings;
use redis::{
    AsyncConnectionConfig, Client, Cmd, FromRedisValue, IntoConnectionInfo, RedisConnectionInfo,
    RedisError, cmd,
};

use super::{Fault, Fetched, LEASE, Token};
use crate::CacheOptions;
use crate::entry::MAC_BYTES;

/// Sets a placeholder unless the key holds something that can serve as a token.
const LEASE_SCRIPT: &str = "\
local head = redis.pcall('GETRANGE', KEYS[1], 0, #ARGV[1] - 1)
if type(head) == 'string' and #head == #ARGV[1] then return 0 end
redis.call('SET', KEYS[1], ARGV[1], 'PX', ARGV[2])
return 1";

/// Replaces a value that starts with the token.
const STORE_SCRIPT: &str = "\
if redis.pcall('GETRANGE', KEYS[1], 0, #ARGV[1] - 1) ~= ARGV[1] then return 0 end
redis.call('SET', KEYS[1], ARGV[2], 'PX', ARGV[3])
return 1";

pub(super) struct Redis {
    connection: MultiplexedConnection,
    entry_bytes: usize,
}

impl From<RedisError> for Fault {
    fn from(error: RedisError) -> Self {
        match error.code() {
            Some(_) => Self::Refused(error.to_string()),
            None => Self::Broken(error.to_string()),
        }
    }
}

impl Redis {
    pub(super) async fn connect(
        host: &str,
        port: u16,
        options: &CacheOptions,
    ) -> Result<Self, Fault> {
        let mut login = RedisConnectionInfo::default().set_skip_set_lib_name();
        if let Some(password) = &options.redis_password {
            login = login.set_password(password);
        }
        let info = (host, port).into_connection_info()?.set_redis_settings(login);
        let client = Client::open(info.set_tcp_settings(TcpSettings::default().set_nodelay(true)))?;
        // The caller applies the timeouts.
        let config =
            AsyncConnectionConfig::new().set_connection_timeout(None).set_response_timeout(None);
        let connection = client.get_multiplexed_async_connection_with_config(&config).await?;
        Ok(Self { connection, entry_bytes: options.entry_bytes })
    }

    async fn query<T: FromRedisValue>(&self, command: &Cmd) -> Result<T, RedisError> {
        command.query_async(&mut self.connection.clone()).await
    }

    pub(super) async fn fetch(&self, name: &str, lease: Option<u128>) -> Result<Fetched, Fault> {
        // Unlike GET, this bounds the reply.
        let value =
            self.query::<Vec<u8>>(cmd("GETRANGE").arg(name).arg(0).arg(self.entry_bytes - 1)).await;
        let value = match value {
            Err(error) if error.code() == Some("WRONGTYPE") => Some(Bytes::new()),
            value => Some(Bytes::from(value?)).filter(|value| !value.is_empty()),
        };
        if let Some(value) = value.as_ref().filter(|value| value.len() >= MAC_BYTES) {
            let token = Some(value.slice(..MAC_BYTES));
            return Ok(Fetched { value: (value.len() > MAC_BYTES).then(|| value.clone()), token });
        }
        // Any remaining value is damaged. The caller counts it.
        let Some(placeholder) = lease.map(u128::to_be_bytes) else {
            return Ok(Fetched { value, token: None });
        };
        let mut script = script(LEASE_SCRIPT, name);
        let is_set: bool = self.query(script.arg(&placeholder[..]).arg(millis(LEASE))).await?;
        Ok(Fetched { value, token: is_set.then(|| Bytes::copy_from_slice(&placeholder)) })
    }

    pub(super) async fn store(
        &self,
        name: &str,
        token: &Token,
        value: &[u8],
        ttl: Duration,
    ) -> Result<bool, Fault> {
        let mut script = script(STORE_SCRIPT, name);
        Ok(self.query(script.arg(&token[..]).arg(value).arg(millis(ttl))).await?)
    }

    pub(super) async fn remove(&self, name: &str) -> Result<(), Fault> {
        Ok(self.query(cmd("DEL").arg(name)).await?)
    }

    pub(super) async fn used_bytes(&self) -> Result<u64, Fault> {
        let info: String = self.query(cmd("INFO").arg("memory")).await?;
        let used = info.lines().find_map(|line| line.strip_prefix("used_memory:")?.parse().ok());
        Ok(used.unwrap_or(0))
    }
}

fn script(text: &str, key: &str) -> Cmd {
    let mut command = cmd("EVAL");
    command.arg(text).arg(1).arg(key);
    command
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX).max(1)
}
