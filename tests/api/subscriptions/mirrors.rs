//! Subscriptions on a mirror that loses its connection.

use spinney::Store;
use spinney::http::Server;
use spinney::testing::internals::Proxy;

use super::model::EntriesModel;
use super::{DIR, TIMEOUT};
use crate::support::addresses::listener;
use crate::support::{quick_and_long, seeds};

fn entries_match_the_model_across_reconnects(count: u64) {
    for seed in seeds(0..count) {
        let member = Store::builder().history(8).open().unwrap();
        // The member must advertise no URL, or the mirror would bypass the proxy.
        let server =
            Server::new(member.clone()).client_urls(["unix:none"]).listen(listener()).start().unwrap();
        let proxy = Proxy::start(server.addresses()[0]);
        let connector = Store::connector([format!("http://{}", proxy.address())]).request_timeout(TIMEOUT);
        let mirror = connector.mirror(if seed % 2 == 0 { DIR } else { "/" }).connect().unwrap();

        let mut model = EntriesModel::new(seed, member);
        model.subscribe(&mirror);
        // After a short outage the mirror resumes from the history, and after a long one it needs a new image.
        for missed_writes in [2, 30] {
            model.write(15);
            model.settle();
            proxy.cut();
            model.write(missed_writes);
            proxy.heal();
            model.settle();
        }

        model.write(10);
        mirror.latest().wait().unwrap();
        assert!(proxy.connection_count() > 1, "seed {seed}: the mirror has reconnected");
        drop(mirror);
        model.finish();
    }
}

quick_and_long!(entries_match_the_model_across_reconnects, 2, 20);
