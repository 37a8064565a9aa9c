//! The conformance suite of blob storage, on every one that is built in.

mod memory {
    use leasehold_persistence::conformance::blobs::MemoryPlace;

    leasehold_persistence::blobs_conformance!(MemoryPlace::default());
}

#[cfg(all(feature = "files", feature = "s3"))]
mod files {
    use crate::blob_places::Folder;

    leasehold_persistence::blobs_conformance!(Folder::new());
}

#[cfg(all(feature = "files", feature = "s3"))]
mod s3 {
    use crate::blob_places::Bucket;

    leasehold_persistence::blobs_conformance!(Bucket::new());
}
