//! How the listeners learn of the cluster's users.

/// The listeners of one node, which check logins against its copy of the user directory.
pub trait UserObserver: Send + Sync + 'static {
    /// Passes the current directory, as `meridian-auth` encodes it.
    fn users_changed(&self, directory: &str);

    /// Whether the listeners accept a single password. Without one, the node refuses a change that
    /// would leave no administrator.
    fn has_password(&self) -> bool;
}
