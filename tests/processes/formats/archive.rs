//! Reads the archives without a further dependency.

use std::fs;
use std::io::Read as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use flate2::read::GzDecoder;

/// Extracts a compressed tar archive of directories and regular files with short names.
pub(crate) fn extract(archive: &Path, directory: &Path) {
    const BLOCK: usize = 512;
    let mut bytes = Vec::new();
    GzDecoder::new(fs::File::open(archive).unwrap())
        .read_to_end(&mut bytes)
        .unwrap();
    let text = |field: &[u8]| {
        String::from_utf8_lossy(field)
            .trim_matches(['\0', ' '])
            .to_owned()
    };
    let number = |field: &[u8]| u32::from_str_radix(&text(field), 8).unwrap();
    let mut rest = &bytes[..];
    while rest[0] != 0 {
        let (header, content) = rest.split_at(BLOCK);
        let path = directory.join(text(&header[..100]));
        let size = number(&header[124..136]) as usize;
        match header[156] {
            b'0' => fs::write(&path, &content[..size]).unwrap(),
            b'5' => fs::create_dir_all(&path).unwrap(),
            kind => panic!("{}: unsupported entry type {kind}", path.display()),
        }
        fs::set_permissions(&path, fs::Permissions::from_mode(number(&header[100..108]))).unwrap();
        rest = &content[size.next_multiple_of(BLOCK)..];
    }
}
