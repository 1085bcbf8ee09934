//! A plain socket cannot be converted into `Authenticated`.
fn main() {}

fn convert(link: std::net::TcpStream) -> replink_handshake::Authenticated<std::net::TcpStream> {
    link.into()
}
