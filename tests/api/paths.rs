//! Public modules: each item in them is the same as the hidden one at the root.

use std::any::TypeId;

macro_rules! assert_same {
    ($module:ident: $($name:ident $(<$argument:ty>)?),*) => {$(
        assert_eq!(TypeId::of::<spinney::$module::$name$(<$argument>)?>(), TypeId::of::<spinney::$name$(<$argument>)?>());
    )*};
}

#[test]
fn modules_and_root_have_the_same_items() {
    assert_same!(backup: BackupInfo, ClusterRecovery, LostMember);
    assert_eq!(spinney::backup::RESTORE_INDEX_JUMP, spinney::RESTORE_INDEX_JUMP);
    assert_same!(cluster: ClusterId, Identity, LogIndex, MemberId, Term);
    assert_same!(error: Error, KeyError, LeaderError, RecvError, RecvTimeoutError, TryRecvError, WalError);
    assert_same!(locks: Election, Leader, Leaders, Lease, Lock, LockBuilder, Loss, Registration);
    assert_same!(settings: Applied, Guard, Origin, Problem);
    assert_same!(settings: Current<u8>, Live<u8>, Secret<u8>, SettingsBuilder<u8>, Updates<u8>);
    #[cfg(feature = "cluster")]
    assert_same!(cluster: Cluster, MemberInfo, RejectedConnections, Rejection);
    #[cfg(feature = "cluster")]
    assert_same!(error: NetError, Refusal);
    #[cfg(all(feature = "cluster", feature = "tls"))]
    assert_same!(cluster: PeerTls);
}

#[test]
#[cfg(feature = "cluster")]
#[allow(deprecated, reason = "the former name has to work")]
fn leader_leases_have_two_names() {
    let builder = spinney::Store::builder;
    let [default, former, current] =
        [builder(), builder().leases(), builder().leader_leases()].map(|builder| format!("{builder:?}"));
    assert!(former == current && current != default);
}
