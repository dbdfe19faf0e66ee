//! Reads bytes as a mirror's frames, as a member's frames, and as a cache. Input that decodes survives a
//! round trip. Changes either apply to a mirror's tree and leave it valid, or leave it unchanged.

use spinney::internals::mirror::{self, Cache, FRAME_BYTES_MAX, Image, ImageLoader, ToMember, ToMirror};
use spinney::internals::tree::Tree;

macro_rules! frames {
    ($bytes:expr, $kind:ty) => {{
        let mut rest: &[u8] = $bytes;
        std::iter::from_fn(move || {
            let (frame, length) = mirror::decode::<$kind>(rest, FRAME_BYTES_MAX).ok()??;
            rest = &rest[length..];
            let mut again = Vec::new();
            mirror::encode(&frame, &mut again).expect("the input is small");
            // Only the store's own directory is left out.
            if !again.windows(8).chain($bytes.windows(8)).any(|text| text == b"_spinney") {
                assert_eq!(mirror::decode(&again, FRAME_BYTES_MAX), Ok(Some((frame.clone(), again.len()))));
            }
            Some(frame)
        })
    }};
}

pub(crate) fn run(bytes: &[u8]) {
    frames!(bytes, ToMember).for_each(drop);

    let (mut tree, mut loader) = (Tree::new(), ImageLoader::default());
    for frame in frames!(bytes, ToMirror) {
        match frame {
            ToMirror::Image(part) => {
                loader.add(part).into_iter().flatten().for_each(|image| check_image(&image))
            }
            ToMirror::Changes(frame) => {
                let (before, index) = (tree.root().clone(), frame.position.unwrap_or_default().index);
                let fits = tree.apply_changes(&frame.changes, index, frame.time).is_some();
                assert!(if fits { tree.index() == index } else { *tree.root() == before });
                let nodes = || tree.root().descendants_with_hidden();
                assert!(nodes().all(|node| tree.get(node.key()) == Ok(node)));
                assert_eq!(nodes().filter(|node| !node.is_dir()).count(), tree.file_count());
            }
            _ => {}
        }
    }

    // Add a valid checksum, so that the fuzzer gets past that check.
    let file = [bytes, &crc32fast::hash(bytes).to_le_bytes()].concat();
    Cache::decode(&file).iter().for_each(|cache| check_image(&cache.image));
}

fn check_image(image: &Image) {
    let mut loader = ImageLoader::default();
    let again = image.parts().find_map(|part| loader.add(part).expect("what was written can be read"));
    assert_eq!(again.as_ref(), Some(image));
}
