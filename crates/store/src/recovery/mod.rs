//! Changes of a vnode replica's state: after a restart, data loss, a rebuild, a migration or a split.

pub(crate) mod data_loss;
pub(crate) mod orphans;
pub(crate) mod ownership;
pub(crate) mod rebuild;
pub(crate) mod split;
pub(crate) mod startup;
pub(crate) mod stream;
