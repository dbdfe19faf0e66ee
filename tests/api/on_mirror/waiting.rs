//! A task that uses a mirror is never blocked by a member that does not respond.

use spinney::Store;

use super::{Member, TIMEOUT};
use crate::waiting::{begin, block_on};

#[test]
fn calls_of_a_mirror_do_not_block_while_its_member_is_silent() {
    // The history is too short for `old`, so the mirror has to request that value from its member.
    let member = Member::serve(Store::builder().history(1).open().unwrap());
    let old = member.store.set("/app/workers", 1).unwrap().index();
    member.store.set("/app/workers", 2).unwrap();
    member.store.set("/other", 1).unwrap();
    let (mirror, proxy) = member.mirror_behind_proxy("/app");
    let workers = mirror.settings::<u32>("/app/workers").start().wait().unwrap();
    let connector = Store::connector([format!("http://{}", proxy.address())]).request_timeout(TIMEOUT);

    // This thread lets the responses through only after each call has returned to it.
    proxy.downstream().freeze();
    let latest = begin(mirror.get_latest_async("/app/workers"));
    let earlier = begin(mirror.get_at_async("/app/workers", old));
    let edits = begin(mirror.edits("/app/workers"));
    let members = begin(workers.members_async());
    let update = begin(workers.update(|workers| *workers += 1));
    let connected = begin(connector.connect_async());
    let watch = mirror.watch("/app/workers").start().unwrap();
    let event = begin(watch.recv_async());
    proxy.heal();

    block_on(async {
        assert_eq!(latest.await.unwrap().parse(), Some(2));
        assert_eq!(earlier.await.unwrap().unwrap().parse(), Some(1));
        assert_eq!(edits.await.unwrap().len(), 2);
        assert!(members.await.unwrap().iter().all(|row| row.problem.is_none()));
        assert_eq!(connected.await.unwrap().get("/app/workers").unwrap().parse(), Some(2));
        update.await.unwrap();
        assert_eq!(event.await.unwrap().change().unwrap().node.parse(), Some(3));
    });

    block_on(member.server.stop_async()).unwrap();
    crate::support::wait_until("the mirror has lost its member", || !mirror.status().problems.is_empty());
}
