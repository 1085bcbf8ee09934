//! A metrics endpoint and configuration reloading for an in-process replica, as an embedding server would
//! provide them.

use std::cell::RefCell;
use std::fmt::Write as _;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use replink_transport::config::Config;
use replink_transport::node::Handle;

/// Serves the metrics that `replink rotate` reads. The formatting deliberately differs from that of `replink
/// serve`.
pub fn serve_metrics(handle: Handle, address: SocketAddr) {
    serve_page(address, move || page(&handle));
}

/// Answers every HTTP request with the result of `page`, until the calling thread ends.
///
/// Each test has its own thread. If the listeners outlived their tests, they would use up the 256 descriptors
/// that a process gets on macOS.
pub fn serve_page(address: SocketAddr, page: impl Fn() -> String + Send + 'static) {
    thread_local! {
        static SERVERS: RefCell<Vec<PageServer>> = const { RefCell::new(Vec::new()) };
    }
    let listener = TcpListener::bind(address).unwrap();
    let is_stopped = Arc::new(AtomicBool::new(false));
    SERVERS.with_borrow_mut(|all| all.push(PageServer { address, is_stopped: Arc::clone(&is_stopped) }));
    thread::spawn(move || {
        let streams = listener.incoming().map_while(Result::ok);
        for mut stream in streams.take_while(|_| !is_stopped.load(Ordering::Acquire)) {
            let _ = stream.read(&mut [0; 4096]);
            let _ = write!(stream, "HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n{}", page());
        }
    });
}

/// Stops a thread of [`serve_page`] when it is dropped.
struct PageServer {
    address: SocketAddr,
    is_stopped: Arc<AtomicBool>,
}

impl Drop for PageServer {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::Release);
        // Only a connection wakes a thread that waits in `accept`.
        let _ = TcpStream::connect_timeout(&self.address, Duration::from_secs(1));
    }
}

fn page(handle: &Handle) -> String {
    let stats = handle.stats();
    let mut page = format!("replink_links {}\n", stats.links.len());
    for key in &stats.keys {
        let (id, offered, links) = (key.key, key.offered, key.links);
        let _ =
            writeln!(page, "replink_key_links {{ offered = \"{offered}\", key_id = \"{id}\", }} {links}.0");
    }
    for peer in &stats.peers {
        let (id, lane, up) = (peer.peer, peer.lane, u8::from(peer.up));
        let _ = writeln!(page, "replink_peer_up{{lane=\"{lane}\",peer=\"{id}\"}} {up}");
    }
    let _ = write!(page, "replink_build_info{{replica=\"{}\"}} 1", handle.replica());
    page
}

/// Polls the file at `path` and reloads the node when it changes, while `is_on` is true.
pub fn follow_configuration(handle: Handle, path: PathBuf, is_on: Arc<AtomicBool>) {
    let mut known = std::fs::read(&path).unwrap();
    thread::spawn(move || {
        loop {
            thread::sleep(Duration::from_millis(10));
            let found = std::fs::read(&path).unwrap_or_default();
            if is_on.load(Ordering::Acquire) && found != known && !found.is_empty() {
                handle.reload(Config::loader().optional_nodes().load(&path).unwrap()).unwrap();
                known = found;
            }
        }
    });
}
