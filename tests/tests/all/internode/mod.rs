//! Links between real processes: slow networks, refused handshakes and oversized rows.

mod handshakes;
mod large_rows;
mod servers;
mod slow_links;
