//! Users, roles and password hashes.
