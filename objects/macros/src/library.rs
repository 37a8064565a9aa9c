//! Finds the name under which the user's crate depends on `leasehold-objects`.

use proc_macro_crate::{FoundCrate, crate_name};
use proc_macro2::{Ident, Span, TokenStream};
use quote::quote_spanned;

/// The path of the library.
pub fn path(span: Span) -> TokenStream {
    let name = match crate_name("leasehold-objects") {
        Ok(FoundCrate::Name(name)) => name,
        // The library's own tests use its usual name, and so does a build without Cargo.
        Ok(FoundCrate::Itself) | Err(_) => "leasehold_objects".to_owned(),
    };
    let name = Ident::new(&name, span);
    quote_spanned!(span=> ::#name)
}
