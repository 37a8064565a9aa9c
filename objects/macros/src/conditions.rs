//! Reads under which conditions an item is compiled.
//!
//! An attribute on an `impl` sees all items inside it, including those that `#[cfg]` will remove. So what it generates
//! for an item must repeat that item's conditions.

use proc_macro2::{TokenStream, TokenTree};
use quote::quote;
use syn::{Attribute, Meta};

/// The predicates of `cfg` that must all hold for the item with these attributes.
pub fn of(attributes: &[Attribute]) -> Vec<TokenStream> {
    attributes.iter().filter_map(|it| predicate(&it.meta)).collect()
}

/// `None` if the attribute cannot remove its item. The compiler reports one that is malformed.
fn predicate(attribute: &Meta) -> Option<TokenStream> {
    let Meta::List(list) = attribute else { return None };
    let tokens = Vec::from_iter(list.tokens.clone());
    let mut arguments = tokens.split(|it| matches!(it, TokenTree::Punct(punct) if punct.as_char() == ','));
    let first = arguments.next()?;
    if list.path.is_ident("cfg") {
        return Some(quote!(#(#first)*));
    }
    if !list.path.is_ident("cfg_attr") {
        return None;
    }

    let inner = Vec::from_iter(arguments.filter_map(|it| predicate(&syn::parse2(quote!(#(#it)*)).ok()?)));
    if inner.is_empty() { None } else { Some(quote!(any(not(#(#first)*), all(#(#inner),*)))) }
}
