//! Completes an `impl Live`: writes its options, and the items that it may leave out.

use crate::options::{Given, Known, Options};
use proc_macro2::TokenStream;
use quote::quote;
use syn::{Error, ImplItem, ItemImpl, Result, parse_quote};

const OPTIONS: Known =
    Known { with_value: &["save_delay", "idle", "max_message_bytes", "retry"], flags: &["must_exist"] };

/// The block is completed even if its options are wrong, so that no further errors follow.
pub fn complete(options: TokenStream, block: &mut ItemImpl) -> Result<()> {
    if block.trait_.is_none() {
        return Err(Error::new_spanned(&block.self_ty, "put `#[live]` on an `impl Live for MODEL`"));
    }

    let options = Options::read(options, &OPTIONS);
    let given = options.iter().flat_map(|it| &it.0).map(|Given { name, value }| quote!(.#name(#value)));
    let has_save = has(block, "save");
    let has_reload = has(block, "reload");
    let has_event = has(block, "event");
    block.items.push(parse_quote! {
        fn options() -> ::leasehold_objects::LiveOptions {
            ::leasehold_objects::LiveOptions::new(#has_save, #has_reload, #has_event) #(#given)*
        }
    });

    if !has(block, "Peer") {
        block.items.push(parse_quote! { type Peer = (); });
    }
    if !has(block, "load") {
        block.items.push(parse_quote! {
            fn load(
                _: &Self::Object,
                _: &mut ::leasehold_objects::Effects<Self::Object>,
                _: &mut ::leasehold_objects::Loading,
            ) -> impl ::std::future::Future<Output = ::leasehold_objects::MethodResult<Self>> + ::std::marker::Send {
                ::std::future::ready(::std::result::Result::Ok(<Self as ::std::default::Default>::default()))
            }
        });
    }
    options.map(drop)
}

fn has(block: &ItemImpl, name: &str) -> bool {
    block.items.iter().any(|item| {
        matches!(item, ImplItem::Fn(function) if function.sig.ident == name)
            || matches!(item, ImplItem::Type(ty) if ty.ident == name)
    })
}
