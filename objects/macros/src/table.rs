//! Reads the tables of a kind, and writes the statements that add them to its options.

use crate::options::{Known, Options};
use crate::{conditions, library};
use proc_macro2::{Span, TokenStream};
use quote::{quote, quote_spanned};
use syn::spanned::Spanned;
use syn::{Error, Expr, Ident, ImplItemFn, Result, Signature, Type};

const OPTIONS: Known = Known { with_value: &["name", "key", "version"], flags: &[] };

/// A function that has `#[table]`.
pub struct Derived {
    ident: Ident,
    /// The predicates of its `#[cfg]` attributes.
    conditions: Vec<TokenStream>,
    name: Expr,
    key: Expr,
    version: Option<Expr>,
    takes_key: bool,
}

/// Removes the attribute `#[table]` from `function`, and reads it. `None` if there is none.
pub fn take_derived(function: &mut ImplItemFn) -> Result<Option<Derived>> {
    let marks = Vec::from_iter(function.attrs.extract_if(.., |it| it.path().is_ident("table")));
    let mark = match &marks[..] {
        [] => return Ok(None),
        [mark] => mark,
        [_, second, ..] => {
            return Err(Error::new_spanned(second, "a function gives the rows of one table; remove this"));
        }
    };

    let incomplete = || {
        let advice = r#"write `#[table(name = "TABLE", key = "COLUMN")]`; that column holds the object's key"#;
        Error::new_spanned(mark, advice)
    };
    let options = Options::read(mark.meta.require_list().map_err(|_| incomplete())?.tokens.clone(), &OPTIONS)?;
    check_form(&function.sig)?;

    Ok(Some(Derived {
        ident: function.sig.ident.clone(),
        conditions: conditions::of(&function.attrs),
        name: options.value("name").cloned().ok_or_else(incomplete)?,
        key: options.value("key").cloned().ok_or_else(incomplete)?,
        version: options.value("version").cloned(),
        takes_key: function.sig.inputs.len() == 2,
    }))
}

fn check_form(signature: &Signature) -> Result<()> {
    if let Some(asyncness) = signature.asyncness {
        return Err(Error::new_spanned(asyncness, "rows depend only on the key and the state; remove `async`"));
    }

    let reads_state = signature.receiver().is_some_and(|it| it.reference.is_some() && it.mutability.is_none());
    if !reads_state || signature.inputs.len() > 2 {
        let advice = "the function of a table takes `&self`, and may then take `key: &str`";
        return Err(Error::new_spanned(&signature.ident, advice));
    }
    Ok(())
}

/// The tables that the option `inserts` lists.
pub fn inserted(options: &Options) -> Result<Vec<Expr>> {
    match options.value("inserts") {
        None => Ok(Vec::new()),
        Some(Expr::Array(list)) => Ok(list.elems.iter().cloned().collect()),
        Some(other) => Err(Error::new_spanned(other, "list the tables in brackets, as in `inserts = [LEDGER]`")),
    }
}

/// The expression for `options` with all tables added.
pub fn added_to(options: &TokenStream, state: &Type, inserted: &[Expr], derived: &[Derived]) -> TokenStream {
    let at = |span| Span::mixed_site().located_at(span);
    let inserts =
        inserted.iter().map(|table| quote_spanned!(at(table.span())=> let options = options.inserts(#table);));

    let derives = derived.iter().map(|Derived { ident, conditions, name, key, version, takes_key }| {
        let span = at(ident.span());
        let library = library::path(span);
        let function = if *takes_key {
            quote_spanned!(span=> |key: &str, state: &#state| <#state>::#ident(state, key))
        } else {
            quote_spanned!(span=> |_: &str, state: &#state| <#state>::#ident(state))
        };
        let version = version.as_ref().map(|version| quote!(.version(#version)));
        quote_spanned! {span=>
            #(#[cfg(#conditions)])*
            let options = options.derives(#library::DerivedTable::new(#name, #key, #function) #version);
        }
    });

    quote_spanned! {at(state.span())=> {
        let options = #options;
        #(#inserts)*
        #(#derives)*
        options
    }}
}
