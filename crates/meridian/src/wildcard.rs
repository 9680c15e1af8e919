//! Makes `[::]` mean every interface on every host, so that one configuration fits them all.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use meridian_options::Options;
use tokio::net::TcpSocket;

/// Linux accepts IPv4 on `[::]` too, but a kernel without IPv6 cannot create that socket.
pub(crate) fn fit_to_kernel(Options { links, doors, .. }: &mut Options) {
    if TcpSocket::new_v6().is_err_and(|error| error.raw_os_error() == Some(libc::EAFNOSUPPORT)) {
        let clients = [&mut doors.resp, &mut doors.resp_cluster, &mut doors.rest, &mut doors.grpc];
        clients.into_iter().chain([&mut links.listen]).flatten().for_each(narrow_to_ipv4);
    }
}

fn narrow_to_ipv4(address: &mut SocketAddr) {
    if address.ip() == Ipv6Addr::UNSPECIFIED {
        address.set_ip(Ipv4Addr::UNSPECIFIED.into());
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_the_wildcard_becomes_ipv4() {
        let mut all = ["[::]:1", "[::1]:2", "127.0.0.1:3"].map(|it| it.parse().unwrap());
        all.iter_mut().for_each(super::narrow_to_ipv4);
        assert_eq!(all.map(|it| it.to_string()), ["0.0.0.0:1", "[::1]:2", "127.0.0.1:3"]);
    }
}
