//! Completes an `impl Live`: writes its options, and the items that it may leave out.

use crate::options::{Given, Known, Options};
use crate::{conditions, library};
use proc_macro2::{Span, TokenStream};
use quote::quote;
use syn::{Error, ImplItem, ImplItemFn, ImplItemType, ItemImpl, Result, Signature, parse_quote};

const OPTIONS: Known =
    Known { with_value: &["save_delay", "idle", "max_message_bytes", "retry"], flags: &["must_exist", "document"] };

/// The block is completed even if its options are wrong, so that no further errors follow.
pub fn complete(options: TokenStream, block: &mut ItemImpl) -> Result<()> {
    if block.trait_.is_none() {
        return Err(Error::new_spanned(&block.self_ty, "put `#[live]` on an `impl Live for MODEL`"));
    }

    let options = Options::read(options, &OPTIONS);
    let (document, others): (Vec<_>, Vec<_>) =
        options.iter().flat_map(|it| &it.0).partition(|it| it.name == "document");
    // `document` changes a default, so it comes first.
    let given = document.iter().chain(&others).map(|Given { name, value }| quote!(.#name(#value)));
    let library = library::path(Span::call_site());
    let has_save = has(block, "save");
    let has_reload = has(block, "reload");
    let has_event = has(block, "event");
    let has_peer = has(block, "Peer");
    let has_load = has(block, "load");

    block.items.push(parse_quote! {
        fn options() -> #library::LiveOptions {
            #library::LiveOptions::new(::std::cfg!(#has_save), ::std::cfg!(#has_reload), ::std::cfg!(#has_event))
                #(#given)*
        }
    });
    block.items.push(parse_quote! {
        #[cfg(not(#has_peer))]
        type Peer = ();
    });
    block.items.push(parse_quote! {
        #[cfg(not(#has_load))]
        fn load(
            _: &Self::Object,
            _: &mut #library::Effects<Self::Object>,
            _: &mut #library::Loading,
        ) -> impl ::std::future::Future<Output = #library::MethodResult<Self>> + ::std::marker::Send {
            ::std::future::ready(::std::result::Result::Ok(<Self as ::std::default::Default>::default()))
        }
    });
    if !document.is_empty() {
        block.items.push(parse_quote! {
            fn document_functions() -> ::std::option::Option<#library::DocumentFunctions<Self>> {
                ::std::option::Option::Some(::std::default::Default::default())
            }
        });
    }
    options.map(drop)
}

/// The predicate of `cfg` under which the block has an item of this name.
fn has(block: &ItemImpl, name: &str) -> TokenStream {
    let mut alternatives = Vec::new();
    for item in &block.items {
        if let ImplItem::Fn(ImplItemFn { attrs, sig: Signature { ident, .. }, .. })
        | ImplItem::Type(ImplItemType { attrs, ident, .. }) = item
            && ident == name
        {
            let conditions = conditions::of(attrs);
            alternatives.push(quote!(all(#(#conditions),*)));
        }
    }
    quote!(any(#(#alternatives),*))
}
