//! Keeps a member's hard state after its empty log was deleted.
//!
//! A member that dies during its join, before its first entry, may have to delete its log to look for its cluster
//! again. The cluster may then give it the same id, under which its term and its boot id must not decrease.
//!
//! ```text
//!   │ "SPINHST1" │ cluster id, member id and hard state, encoded by `codec` │ crc32 u32 │
//! ```
//! The file is replaced atomically. It is deleted once a later join has stored a hard state in its log.

use std::io::{self, Read, Write};
use std::sync::Arc;

use super::disk::{Disk, Files};
use super::error::WalError;
use super::segment::Identity;
use crate::base::model::codec;
use crate::base::model::entry::HardState;

const FILE: &str = ".hard-state";

const TEMPORARY_FILE: &str = ".hard-state.tmp";

const MAGIC: [u8; 8] = *b"SPINHST1";

/// Maximum number of bytes that are read. A valid file is shorter.
const FILE_BYTES_MAX: u64 = 256;

/// Durably saves the hard state of the member `identity`, in place of any earlier member's.
pub(crate) fn write(disk: &Arc<dyn Disk>, identity: Identity, state: HardState) -> Result<(), WalError> {
    let files = Files(Arc::clone(disk));
    let mut file = files.create(TEMPORARY_FILE)?;
    file.write_all(&encode(identity, state)).map_err(files.io_error("write", TEMPORARY_FILE))?;
    file.sync().map_err(files.io_error("sync", TEMPORARY_FILE))?;
    drop(file);
    files.rename(TEMPORARY_FILE, FILE)
}

/// Returns the saved hard state, if it belongs to the member `identity`.
pub(crate) fn read(disk: &dyn Disk, identity: Identity) -> Result<Option<HardState>, WalError> {
    let mut content = Vec::new();
    match disk.open(FILE).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut content)) {
        Ok(_) => {}
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(WalError::io("read", disk.path(FILE), error)),
    }

    match decode(&content) {
        Some((owner, state)) if owner == identity => Ok(Some(state)),
        Some(_) => Ok(None),
        None => Err(WalError::corrupt(
            disk.path(FILE),
            0_u64,
            "it cannot be decoded, and holds no keys: delete it",
        )),
    }
}

/// Deletes the file, if it exists. Errors are ignored, because a leftover file does no harm.
pub(crate) fn remove(disk: &dyn Disk) {
    for name in disk.names().unwrap_or_default() {
        if name == FILE || name == TEMPORARY_FILE {
            let _ = disk.remove(&name);
        }
    }
}

fn encode(identity: Identity, state: HardState) -> Vec<u8> {
    let mut content = MAGIC.to_vec();
    codec::encode_into(&(identity.cluster, identity.member, state), &mut content);
    content.extend(crc32fast::hash(&content).to_le_bytes());
    content
}

fn decode(content: &[u8]) -> Option<(Identity, HardState)> {
    let (checked, checksum) = content.split_last_chunk()?;
    if crc32fast::hash(checked) != u32::from_le_bytes(*checksum) {
        return None;
    }
    let (cluster, member, state) = codec::decode(checked.strip_prefix(&MAGIC)?).ok()?;
    Some((Identity { cluster, member }, state))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::model::ids::{BootId, ClusterId, MemberId, Term};
    use crate::consensus::wal::SimulatedDisk;

    const OWNER: Identity = Identity { cluster: ClusterId::new(7), member: MemberId::new(40) };

    fn state(term: u64) -> HardState {
        HardState {
            term: Term::new(term),
            vote: Some(MemberId::new(2)),
            boot: BootId::new(9),
            ..HardState::default()
        }
    }

    fn save(disk: &SimulatedDisk, term: u64) -> Result<(), WalError> {
        let disk: Arc<dyn Disk> = Arc::new(disk.clone());
        write(&disk, OWNER, state(term))
    }

    #[test]
    fn format_1_has_fixed_bytes() {
        let content = b"SPINHST1\x07\x28\x0c\x01\x02\x09\0\0\0\x3c\x6c\x6b\x88";
        assert_eq!(encode(OWNER, state(12)), content);
        assert_eq!(decode(content), Some((OWNER, state(12))));
    }

    #[test]
    fn only_the_owner_gets_the_state() {
        let disk = SimulatedDisk::new();
        assert_eq!(read(&disk, OWNER).unwrap(), None);

        save(&disk, 12).unwrap();
        assert_eq!(read(&disk, OWNER).unwrap(), Some(state(12)));
        assert_eq!(read(&disk, Identity { member: MemberId::new(41), ..OWNER }).unwrap(), None);
        assert_eq!(read(&disk, Identity { cluster: ClusterId::new(8), ..OWNER }).unwrap(), None);
    }

    #[test]
    fn a_power_loss_leaves_the_old_or_the_new_state() {
        for operations in 0..20 {
            let disk = SimulatedDisk::new();
            save(&disk, 11).unwrap();
            disk.stop_after(operations);
            let is_saved = save(&disk, 12).is_ok();

            for seed in 0..20 {
                let found = read(&disk.power_loss(seed), OWNER).unwrap().unwrap();
                assert!(found == state(12) || (found == state(11) && !is_saved), "{found:?}");
            }
            if is_saved {
                return;
            }
        }
        panic!("the write never finished");
    }

    #[test]
    fn each_flipped_bit_is_detected() {
        let intact = SimulatedDisk::new();
        save(&intact, 12).unwrap();
        for bit in 0..intact.content(FILE).len() * 8 {
            let disk = intact.copy();
            disk.flip_bit(FILE, bit);
            assert!(matches!(read(&disk, OWNER), Err(WalError::Damaged { .. })), "bit {bit}");
        }
    }
}
