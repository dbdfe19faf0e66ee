//! [`Client`]: uses the example in rounds, and checks each answer.
//!
//! In each round, a client signs up a tenant with a new name, and removes its oldest tenant. So the working set is
//! bounded, but whatever the store keeps of a removed key adds up. No other client writes to these tenants, so the
//! client knows what each answer must be.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::service::Service;

/// With several clients, transactions overlap.
pub const COUNT: usize = 3;

/// A round has ten requests, so all clients together make up to 150 requests a second.
pub const ROUND_INTERVAL: Duration = Duration::from_millis(200);

pub const LOGIN_TIME: Duration = Duration::from_secs(5);

/// A tenant lives for this many rounds, which take at least 24 seconds. Its login must have expired by then, although
/// elections delay expiry.
const TENANTS_PER_CLIENT: usize = 120;

/// The API keys of each tenant, as the example lists them.
pub const KEYS: &str = r#"["first"]"#;

pub struct Client<'a> {
    id: usize,
    service: &'a Service<'a>,
    rounds: u64,
    /// Oldest first.
    tenants: VecDeque<Tenant>,
}

struct Tenant {
    name: String,
    login_token: String,
}

impl<'a> Client<'a> {
    pub fn new(id: usize, service: &'a Service<'a>) -> Self {
        Self { id, service, rounds: 0, tenants: VecDeque::new() }
    }

    /// Returns the names of the tenants that this client has signed up, and not removed.
    pub fn tenants(&self) -> impl Iterator<Item = &str> {
        self.tenants.iter().map(|tenant| tenant.name.as_str())
    }

    pub fn run_round(&mut self) -> Result<()> {
        // All names have the same length, because longer names would need more memory.
        self.rounds += 1;
        let name = format!("t{}-{:08}", self.id, self.rounds);

        self.sign_up(&name)?;
        let login_token = self.log_in_and_visit(&name).with_context(|| format!("the login of {name}"))?;
        self.service.call(&format!("GET /tenants?after={name}"), "")?.expect(200)?;
        self.tenants.push_back(Tenant { name, login_token });

        if self.tenants.len() > TENANTS_PER_CLIENT
            && let Some(oldest) = self.tenants.pop_front()
        {
            self.check_and_remove(&oldest)?;
        }
        Ok(())
    }

    /// Adds a tenant and its API key, and checks that its quota allows no second key.
    fn sign_up(&self, name: &str) -> Result<()> {
        self.service
            .call(&format!("PUT /tenants/{name}"), &record_of(name).to_string())?
            .expect_write(201, 200)?;
        self.service.call(&format!("PUT /tenants/{name}/keys/first"), "")?.expect_write(201, 200)?;
        self.service.call(&format!("PUT /tenants/{name}/keys/second"), "")?.expect(409)?;
        Ok(())
    }

    /// Logs in, and checks that two visits are counted. Returns the login's token.
    fn log_in_and_visit(&self, name: &str) -> Result<String> {
        let start = Instant::now();
        let token = self.service.call("POST /logins", &email_of(name))?.expect(200)?.to_owned();

        let mut unknown_outcomes = 0;
        for visits in 1..=2 {
            let answer = self.service.call(&format!("POST /logins/{token}/visits"), "")?;
            // On a busy machine, the login can expire before the visit.
            if answer.response.status == 404 && start.elapsed() >= LOGIN_TIME {
                break;
            }

            unknown_outcomes += answer.unknown_outcomes;
            let expected = visits..=visits + unknown_outcomes;
            let counted: u64 = answer.expect(200)?.parse()?;
            ensure!(expected.contains(&counted), "{counted} visits are counted instead of {expected:?}");
        }
        Ok(token)
    }

    /// Checks that the tenant's login has expired and that its API key is still there, and then removes the tenant.
    fn check_and_remove(&self, tenant: &Tenant) -> Result<()> {
        let Tenant { name, login_token } = tenant;

        // This comes first, because the login of a removed tenant has status 404 even if it has not expired.
        let visit = self.service.call(&format!("POST /logins/{login_token}/visits"), "")?;
        visit.expect(404).with_context(|| format!("the login of {name} should have expired"))?;

        let keys = self.service.call(&format!("GET /tenants/{name}/keys"), "")?;
        ensure!(keys.expect(200)? == KEYS, "{name} has the keys {} instead of {KEYS}", keys.response.body);

        self.service.call(&format!("DELETE /tenants/{name}"), "")?.expect_write(204, 404)
    }
}

/// Returns what a client stores for the tenant `name`.
pub fn record_of(name: &str) -> Value {
    json!({ "email": email_of(name), "quota": 1 })
}

fn email_of(name: &str) -> String {
    format!("{name}@example.com")
}
