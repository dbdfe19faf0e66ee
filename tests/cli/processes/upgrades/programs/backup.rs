//! `backup DIRECTORY FILE` saves a backup of a standalone store. It uses only the API of 0.1.

fn main() {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    let store = spinney::Store::open(&arguments[0]).unwrap();
    store.backup(std::fs::File::create(&arguments[1]).unwrap()).unwrap();
}
