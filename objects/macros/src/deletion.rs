//! Lets a turn notice that a method changes `self` after `delete` or `erase`, a change that would not be stored.
//!
//! A method has its state and its `Effects` as two parameters, so `turn.delete()` cannot see the state. Each such call
//! is therefore rewritten to pass `self` along.

use crate::signature::last_segment;
use proc_macro2::{Delimiter, Group, TokenStream, TokenTree};
use quote::{ToTokens, format_ident, quote};
use syn::token::SelfValue;
use syn::{FnArg, Ident, ImplItemFn, Pat, Result, Type};

/// The methods of `Effects` whose calls are rewritten.
const METHODS: [&str; 2] = ["delete", "erase"];

/// Rewrites the calls in a function that has both `&mut self` and `Effects`.
pub fn pass_state(function: &mut ImplItemFn) -> Result<()> {
    let signature = &function.sig;
    let Some(receiver) = signature.receiver().filter(|it| it.reference.is_some() && it.mutability.is_some()) else {
        return Ok(());
    };
    let Some(turn) = signature.inputs.iter().find_map(name_of_effects) else { return Ok(()) };

    // The `Effects` of a generic helper may be those of another kind.
    if signature.generics.type_params().next().is_none() {
        function.block = syn::parse2(rewrite(function.block.to_token_stream(), turn, receiver.self_token))?;
    }
    Ok(())
}

fn name_of_effects(input: &FnArg) -> Option<&Ident> {
    let FnArg::Typed(typed) = input else { return None };
    let (Pat::Ident(name), Type::Reference(reference)) = (&*typed.pat, &*typed.ty) else { return None };
    let segment = last_segment(&reference.elem)?;
    (segment.ident == "Effects" && !segment.arguments.is_empty()).then_some(&name.ident)
}

fn rewrite(tokens: TokenStream, turn: &Ident, state: SelfValue) -> TokenStream {
    let mut output = Vec::new();
    for token in tokens {
        let TokenTree::Group(group) = token else {
            output.push(token);
            continue;
        };

        let has_no_arguments = group.delimiter() == Delimiter::Parenthesis && group.stream().is_empty();
        let inner = if has_no_arguments && let Some(method) = delete_at_end(&mut output, turn) {
            *method = format_ident!("{}_with_state", *method);
            quote!(#state)
        } else if METHODS.iter().any(|name| group.to_string().contains(name)) {
            rewrite(group.stream(), turn, state)
        } else {
            // A group that is built anew loses the spans of its delimiters, to which the compiler's errors may point.
            output.push(group.into());
            continue;
        };

        let mut rewritten = Group::new(group.delimiter(), inner);
        rewritten.set_span(group.span());
        output.push(rewritten.into());
    }
    output.into_iter().collect()
}

/// The last of `tokens`, if they end with `TURN.delete` or `TURN.erase`, and `TURN` is no field of something else.
fn delete_at_end<'a>(tokens: &'a mut [TokenTree], turn: &Ident) -> Option<&'a mut Ident> {
    let is_dot = |token: &TokenTree| matches!(token, TokenTree::Punct(it) if it.as_char() == '.');
    let [before @ .., TokenTree::Ident(name), dot, TokenTree::Ident(method)] = tokens else { return None };
    let is_deletion = METHODS.iter().any(|it| method == it);
    (name == turn && is_dot(dot) && is_deletion && !before.last().is_some_and(is_dot)).then_some(method)
}
