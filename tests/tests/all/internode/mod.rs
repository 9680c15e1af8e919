//! Links between real processes: slow networks, refused handshakes and oversized rows.

mod handshakes;
mod servers;
mod slow_links;
