//! The file `MEMBERS` in the data directory (docs/formats/members.md).

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use meridian_wire::v1::StoredMembers;
use prost::Message;
use xxhash_rust::xxh3::xxh3_64;

use crate::cluster::is_well_formed;

const NAME: &str = "MEMBERS";

/// The magic bytes and the format version.
const HEADER: &[u8] = b"MRMB\x01";

pub(super) fn encode(members: &StoredMembers) -> Vec<u8> {
    let body = members.encode_to_vec();
    [HEADER, &xxh3_64(&body).to_be_bytes(), &body].concat()
}

fn decode(bytes: &[u8]) -> Option<StoredMembers> {
    let (checksum, body) = bytes.strip_prefix(HEADER)?.split_first_chunk()?;
    if u64::from_be_bytes(*checksum) != xxh3_64(body) {
        return None;
    }
    let mut members = StoredMembers::decode(body).ok()?;
    members.peers.retain(is_well_formed);
    members.own.is_some().then_some(members)
}

/// Reads the file. An unusable one counts as missing, because peers can supply its contents again.
pub(super) fn read(data_dir: &Path) -> Option<StoredMembers> {
    let path = data_dir.join(NAME);
    let why = match fs::read(&path).map(|bytes| decode(&bytes)) {
        Ok(Some(members)) => return Some(members),
        Ok(None) => "it is damaged or has an unknown format".to_owned(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
        Err(error) => error.to_string(),
    };
    tracing::warn!(path = %path.display(), "ignoring the stored list of members: {why}");
    None
}

/// Replaces the file atomically.
pub(super) fn write(data_dir: &Path, bytes: &[u8]) -> io::Result<()> {
    let path = data_dir.join(NAME);
    if fs::read(&path).is_ok_and(|stored| stored == bytes) {
        return Ok(());
    }
    let new = path.with_extension("new");
    let mut file =
        OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&new)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(&new, &path)?;
    File::open(data_dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    use meridian_wire::v1::Member;

    use super::*;

    const VERSION_1: &[u8] =
        b"MRMB\x01\x2e\xaf\x2f\x46\xa5\xac\xbf\xfd\x0a\x04shop\x12\x08one-node\
        \x1a\x0b\x08\x01\x12\x01a\x1a\x01d\x22\x01r\
        \x22\x15\x08\x02\x12\x01b\x1a\x01d\x22\x01r\x2a\x03h:2\x52\x03h:1";

    #[test]
    fn version_1_is_stable_and_damage_is_detected() {
        let member = |id, name: &str| Member {
            id,
            name: name.into(),
            datacenter: "d".into(),
            rack: "r".into(),
            ..Member::default()
        };
        let peer = Member { internode: "h:2".into(), former: vec!["h:1".into()], ..member(2, "b") };
        let members = StoredMembers {
            cluster: "shop".into(),
            topology: "one-node".into(),
            own: Some(member(1, "a")),
            peers: vec![peer],
            lineage: None,
        };
        assert_eq!(encode(&members), VERSION_1);
        assert_eq!(decode(VERSION_1), Some(members));
        for at in 0..VERSION_1.len() {
            let mut damaged = VERSION_1.to_vec();
            damaged[at] ^= 1;
            assert_eq!((decode(&damaged), decode(&VERSION_1[..at])), (None, None), "{at}");
        }
    }
}
