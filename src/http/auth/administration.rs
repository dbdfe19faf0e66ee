//! Changes users and roles, for `/v2/auth` and for the `Auth` service of the v3 API.
//!
//! A handler plans its change as a pure function of the [`Registry`]. The plan is applied as one transaction,
//! on the condition that neither the records that it relies on nor the administrator's own permissions have
//! changed. Otherwise the handler plans again, so concurrent updates are not lost.

use serde::Serialize;

use super::access::Requester;
use super::passwords::StoredPassword;
use super::permissions::{Denial, EffectivePermissions};
use super::record::User;
use super::registry::{RecordKind, Registry};
use crate::base::model::key::{AUTH_ENABLED, Key};
use crate::engine::Retries;
use crate::error::Error;
use crate::state::tree::{Command, Delete, Operation, Purpose, PutCommand, Transaction, Value};
use crate::store::Store;

/// A request whose sender has been found to hold the role `root`.
pub(in crate::http) struct Administrator<'a> {
    requester: Requester<'a>,
    permissions: EffectivePermissions,
}

impl<'a> Administrator<'a> {
    /// Fails unless the `permissions` of `requester` allow managing users and roles.
    pub(in crate::http) fn new(
        requester: Requester<'a>,
        permissions: EffectivePermissions,
    ) -> Result<Self, Denial> {
        permissions.check_root()?;
        Ok(Self { requester, permissions })
    }

    /// The users and roles against which the administrator was checked.
    pub(in crate::http) fn registry(&self) -> &Registry {
        self.permissions.registry()
    }

    /// Returns the hash to store as the password of the user `name`. If the password is unchanged, returns
    /// the stored hash. Deployment tools set passwords at each run, and a new hash would invalidate all
    /// tokens of the user.
    pub(in crate::http) async fn hash_password(&self, name: &str, password: &str) -> String {
        let passwords = self.requester.context.passwords();
        if let Some(user) = self.registry().user(name.as_bytes()) {
            let modified = self.registry().modified(RecordKind::Users, name.as_bytes());
            let stored = StoredPassword { user: name, modified, hash: &user.password };
            if passwords.verify(None, stored, password.as_bytes()).await {
                return user.password;
            }
        }
        passwords.hash(password.to_owned()).await
    }

    /// Applies the changes that `plan` records, and returns its result. `plan` may be called several times.
    pub(in crate::http) async fn change<T, E>(
        mut self,
        plan: impl Fn(&Registry, &mut RecordChanges) -> Result<T, E>,
    ) -> Result<T, E>
    where
        E: From<Error> + From<Denial>,
    {
        let store = self.requester.context.store();
        let mut retries = Retries::default();
        loop {
            self.requester.renew(&mut self.permissions).await;
            self.permissions.check_root()?;

            // Some changes, such as removing `root`, are allowed only while authentication is disabled.
            let registry = self.registry();
            let transaction = Transaction {
                checks: vec![registry.enabled_is_unchanged()],
                operations: Vec::new(),
                purpose: Purpose::Edit,
            };
            let mut changes = RecordChanges { registry: registry.clone(), transaction };
            let planned = plan(registry, &mut changes)?;

            match changes.apply(store, &self.permissions).await {
                Ok(()) => return Ok(planned),
                Err(Error::CompareFailed { .. }) => retries.after_conflict()?,
                Err(error) => return Err(error.into()),
            }
        }
    }
}

/// The changes that one request makes to users and roles.
pub(in crate::http) struct RecordChanges {
    registry: Registry,
    transaction: Transaction,
}

impl RecordChanges {
    /// Makes the changes conditional on a record that the plan has read, but does not write.
    pub(in crate::http) fn rely_on(&mut self, kind: RecordKind, name: &[u8]) {
        self.transaction.checks.extend(self.registry.record_is_unchanged(kind, name));
    }

    /// Removes a role, which must exist, and revokes it from all users, so that they do not get a later role of
    /// the same name.
    pub(in crate::http) fn remove_role(&mut self, role: &[u8]) -> Result<(), Error> {
        self.remove(RecordKind::Roles, role)?;

        // Any user could be given the role in the meantime.
        self.transaction.checks.push(self.registry.all_is_unchanged());
        for name in self.registry.names(RecordKind::Users, true) {
            if let Some(mut user) = self.registry.stored::<User>(RecordKind::Users, &name)
                && let Some(roles) = &mut user.roles
                && roles.iter().any(|held| held.as_bytes() == role)
            {
                roles.retain(|held| held.as_bytes() != role);
                self.put(RecordKind::Users, &name, &user)?;
            }
        }
        Ok(())
    }

    /// Creates or replaces a record.
    pub(in crate::http) fn put(
        &mut self,
        kind: RecordKind,
        name: &[u8],
        record: &impl Serialize,
    ) -> Result<(), Error> {
        let json = serde_json::to_vec(record).expect("strings and lists of strings are valid JSON");
        self.rely_on(kind, name);
        self.set(kind.key(name)?, json);
        Ok(())
    }

    /// Removes a record, which must exist.
    pub(in crate::http) fn remove(&mut self, kind: RecordKind, name: &[u8]) -> Result<(), Error> {
        let delete = Delete { key: kind.key(name)?, dir: false, recursive: false, condition: None };
        self.rely_on(kind, name);
        self.transaction.operations.push(Operation::Delete(delete));
        Ok(())
    }

    pub(in crate::http) fn set_enabled(&mut self, is_enabled: bool) {
        self.set(Key::from_canonical(AUTH_ENABLED), is_enabled.to_string().into_bytes());
    }

    /// Enables authentication so that unauthenticated requests get no permissions, even if the role `guest`
    /// exists.
    #[cfg(feature = "v3")]
    pub(in crate::http) fn enable_without_guests(&mut self) {
        self.set_enabled(true);
        self.set(Key::from_canonical(super::registry::NO_GUESTS), Vec::new());
    }

    fn set(&mut self, key: Key, value: Vec<u8>) {
        self.transaction.operations.push(Operation::Put(PutCommand::set(key, Value::new(value))));
    }

    async fn apply(self, store: &Store, permissions: &EffectivePermissions) -> Result<(), Error> {
        let mut transaction = self.transaction;
        let mut conditions = permissions.write_conditions(store);
        let command = match transaction.operations.len() {
            0 => return Ok(()),
            // A single record may be as large as a value, which can exceed the limit for transactions.
            1 => {
                conditions.append(&mut transaction.checks);
                Command::from(transaction.operations.remove(0))
            }
            _ => Command::Transaction(transaction),
        };
        store.check_foreign_limits(&command)?;
        store.submit_if(command, conditions).await
    }
}
