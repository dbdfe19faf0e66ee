use super::*;

const LIFETIME: Duration = Duration::from_secs(300);
const NOW: Timestamp = Timestamp::new(1_000);

fn user(name: &str, hash: &str) -> User {
    User { user: name.to_owned(), password: hash.to_owned(), ..User::default() }
}

/// Whether `token` is valid at `now`, assuming that its user exists and `hash` is the stored password hash.
fn is_valid(token: &[u8], now: Timestamp, hash: &str) -> bool {
    verify(token, now, |name| Some(user(&String::from_utf8_lossy(name), hash))).is_some()
}

#[test]
fn a_token_ends_with_its_lifetime_or_its_password() {
    let token = sign(&user("a.b c", "hash"), NOW, LIFETIME).into_bytes();
    let expiry = NOW.get() + u64::try_from(LIFETIME.as_millis()).unwrap();
    assert!(is_valid(&token, Timestamp::new(expiry - 1), "hash"));
    assert!(!is_valid(&token, Timestamp::new(expiry), "hash"));
    assert!(!is_valid(&token, NOW, "new hash"));
    assert!(verify(&token, NOW, |_| None).is_none());
}

#[test]
fn a_changed_or_shortened_token_is_invalid() {
    let token = sign(&user("anna", "hash"), NOW, LIFETIME).into_bytes();
    for position in 0..token.len() {
        assert!(!is_valid(&token[..position], NOW, "hash"), "{position}");
        for byte in b"09a.\xff".iter().filter(|byte| **byte != token[position]) {
            let mut changed = token.clone();
            changed[position] = *byte;
            assert!(!is_valid(&changed, NOW, "hash"), "{}", changed.escape_ascii());
        }
    }
}

#[test]
fn a_user_without_a_password_has_no_token() {
    assert!(!is_valid(sign(&user("anna", ""), NOW, LIFETIME).as_bytes(), NOW, ""));
}
