//! Links between real processes: seeds, slow networks, refused handshakes and oversized rows.

mod handshakes;
mod init;
mod large_rows;
mod seeds;
mod servers;
mod slow_links;
