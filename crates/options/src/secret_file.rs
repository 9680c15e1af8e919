//! Keys that name the file of a secret, such as `cluster.secret_file`.

use std::fs::File;
use std::mem::discriminant;
use std::path::Path;

use crate::OptionsError;
use crate::keys::{KEYS, Kind};
use crate::source::{Layers, Origin};

/// Gives each secret the contents of its file, unless a stronger layer sets the secret itself.
pub(crate) fn read_all(layers: &mut Layers) -> Result<(), OptionsError> {
    KEYS.iter().filter(|key| key.kind == Kind::Secret).try_for_each(|key| read(layers, key.path))
}

fn read(layers: &mut Layers, secret: &str) -> Result<(), OptionsError> {
    let file_key = format!("{secret}_file");
    let last = |path: &str| layers.0.iter().enumerate().rfind(|(_, given)| given.path() == path);
    let Some((place, file)) = last(&file_key) else { return Ok(()) };
    let (key, origin, written) = (layers.name(&file_key), &file.origin, file.value.to_string());
    if let Some((other_place, other)) = last(secret) {
        if discriminant(&other.origin) == discriminant(origin) {
            let conflict = format!("`{secret}` is also set ({}); remove one of them", other.origin);
            let (value, origin) = (format!("{written:?}"), origin.clone());
            return Err(OptionsError::Conflict { key, value, origin, conflict });
        }
        if other_place > place {
            return Ok(());
        }
    }
    let folder = match origin {
        Origin::File { path, .. } => path.parent(),
        _ => None,
    };
    let path = folder.unwrap_or(Path::new("")).join(&written);
    let line = File::open(&path).and_then(meridian_tls::read_secret);
    let line =
        line.map_err(|source| OptionsError::Unreadable { what: "the secret file", path, source })?;
    let (_, name) = secret.split_once('.').unwrap_or_default();
    let given = file.standing_for(name, line);
    layers.0.push(given);
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::error::Error;
    use std::fs;

    use crate::{Options, Sources};

    const SECRET: &str = "0123456789abcdef";

    /// The secret and the password, from a configuration beside the file `f`.
    fn load(file: &str, config: &str, flags: &[(&str, &str)]) -> Result<[String; 2], String> {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("f"), file).unwrap();
        fs::write(folder.path().join("node.toml"), config).unwrap();
        let flags = flags.iter().map(|&(key, value)| (key.to_owned(), value.to_owned())).collect();
        let file = Some(folder.path().join("node.toml"));
        let loaded = Options::load(&Sources { file, flags, ..Sources::default() });
        let cause = |error: &dyn Error| error.source().map(ToString::to_string).unwrap_or_default();
        let loaded = loaded.map_err(|error| format!("{error}: {}", cause(&error)))?;
        assert!(!format!("{loaded:?}").contains(SECRET));
        let password = loaded.options.doors.password.as_ref().map_or("", |it| it.expose());
        Ok([loaded.options.cluster.secret.expose(), password].map(str::to_owned))
    }

    #[test]
    fn secrets_are_read_from_files_unless_a_stronger_layer_sets_them() {
        let both = "[cluster]\nsecret_file = 'f'\n[listen]\npassword_file = 'f'";
        assert_eq!(load(&format!("{SECRET}\r\n"), both, &[]).unwrap(), [SECRET, SECRET]);
        let missing = "[cluster]\nsecret_file = 'missing'";
        assert_eq!(load("", missing, &[("cluster.secret", SECRET)]).unwrap(), [SECRET, ""]);
    }

    #[test]
    fn a_bad_secret_file_is_refused_by_name() {
        let config = "[cluster]\nsecret_file = 'f'\n";
        for (file, config, error) in [
            ("\n", config, "exactly one line"),
            ("one\ntwo\n", config, "exactly one line"),
            ("short", config, "node.toml:2: `cluster.secret_file` is (hidden), 5 characters"),
            ("", "[cluster]\nsecret_file = 'missing'", "cannot read the secret file"),
            ("", "[cluster]\nsecret_file = '/dev/zero'", "too large"),
            (SECRET, "[cluster]\nsecret_file = 'f'\nsecret = 'x'", "remove one of them"),
        ] {
            let refused = load(file, config, &[]).unwrap_err();
            assert!(refused.contains(error), "{refused}");
        }
    }
}
