fn main() {
use bytes::Bytes;
use meridian_merge::{builtin, resolve};

let merge = builtin("deep-merge-json").unwrap();
let siblings = [r#"{"milk":1}"#, r#"{"bread":2}"#].map(Bytes::from);
assert_eq!(resolve(merge, &siblings).unwrap(), r#"{"bread":2,"milk":1}"#);
}
