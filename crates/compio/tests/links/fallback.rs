//! What `initiate` and `initiate_over` offer after a refusal.

use compio::net::TcpStream;
use futures_lite::future::zip;
use replink_compio::{AsyncLink, LinkEndpoint};
use replink_tests::links::AUTH;
use replink_tests::nodes::ClusterFixture;
use replink_transport::ReplicaId;
use replink_transport::exchange::DialFailure;

use crate::support::{PATIENT, endpoint, link, next_socket, on_each_driver};

const KEYLESS: &str = "enabled = false";

fn migrating() -> String {
    format!("{AUTH}\nmigrating = true")
}

/// Offers a new key, and still accepts that of [`AUTH`].
const BOTH_KEYS: &str = "shared_secret = \"another-secret-which-is-as-long-as-it-must-be\"\n\
                         accept_secrets = [\"a-secret-for-tests-32-bytes-or-more\"]";

#[derive(Clone, Copy, Debug)]
enum Call {
    Initiate,
    InitiateOver,
}

impl Call {
    async fn run(
        self,
        fixture: &ClusterFixture,
        zero: &LinkEndpoint,
        one: &LinkEndpoint,
    ) -> Result<AsyncLink, DialFailure> {
        let socket = TcpStream::connect(fixture.address(1)).await.unwrap();
        let dialing = async {
            match self {
                Self::Initiate => zero.initiate(socket, ReplicaId(1)).await,
                Self::InitiateOver => {
                    zero.initiate_over(socket, ReplicaId(1), async |socket| Ok(socket.into())).await
                }
            }
        };
        Box::pin(zip(dialing, one.accept(next_socket(fixture).await))).await.0
    }
}

#[test]
fn the_call_after_a_refusal_falls_back_unless_a_reload_comes_between() {
    on_each_driver(async |_| {
        for (ahead, behind) in [(BOTH_KEYS, AUTH), (&migrating(), KEYLESS)] {
            for call in [Call::Initiate, Call::InitiateOver] {
                let fixture = ClusterFixture::new(2, "");
                let config = fixture.config(ahead, "");
                let zero = endpoint(&config, 0).with_renewal();
                let one = endpoint(&fixture.config(behind, ""), 1).with_renewal();
                call.run(&fixture, &zero, &one).await.unwrap_err();
                zero.reload(&config).unwrap();
                call.run(&fixture, &zero, &one).await.unwrap_err();
                call.run(&fixture, &zero.clone(), &one).await.unwrap();
                call.run(&fixture, &zero, &one).await.unwrap_err();
            }
        }
    });
}

/// H-12: anyone can send the refusal that makes a migrating dialer leave its key out.
#[test]
fn no_link_without_a_key_comes_up_beside_an_authenticated_one() {
    on_each_driver(async |_| {
        let fixture = ClusterFixture::new(2, "");
        let config = fixture.config(&migrating(), PATIENT);
        let [zero, one] = [0, 1].map(|replica| endpoint(&config, replica).with_renewal());
        let _authenticated = link(&fixture, &zero, &one).await;

        let keyless = fixture.config(KEYLESS, "");
        for _ in 0..2 {
            Call::Initiate.run(&fixture, &zero, &endpoint(&keyless, 1)).await.unwrap_err();
        }
        let _dialed = endpoint(&keyless, 0).dial(ReplicaId(1), [fixture.address(1)]).await.unwrap();
        one.accept(next_socket(&fixture).await).await.unwrap_err();
    });
}
