//! Reads an `impl` block into the kind that it declares, and removes our attributes from it.

use crate::options::{Known, Options};
use crate::signature::{self, Parameter, Returns};
use crate::{conditions, deletion, table};
use heck::ToSnakeCase;
use proc_macro2::{Group, TokenStream, TokenTree};
use quote::ToTokens;
use syn::ext::IdentExt;
use syn::{Attribute, Error, Expr, Ident, ImplItem, ImplItemFn, ItemImpl, Meta, Result, Type, Visibility, parse_quote};

const KIND_OPTIONS: Known = Known { with_value: &["name", "options", "live", "inserts"], flags: &[] };

pub struct Kind {
    /// The type of the state.
    pub state: Type,
    /// The last part of that type's path.
    pub ident: Ident,
    /// The name that is stored.
    pub name: String,
    pub options: Options,
    pub functions: Vec<Function>,
    /// The tables into which its turns insert.
    pub inserted: Vec<Expr>,
    pub derived: Vec<table::Derived>,
}

/// As what a function is served.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Method,
    Task,
    Alarm,
}

impl Role {
    fn of(attribute: &Attribute) -> Option<Self> {
        match &*attribute.path().get_ident()?.to_string() {
            "method" => Some(Self::Method),
            "task" => Some(Self::Task),
            "alarm" => Some(Self::Alarm),
            _ => None,
        }
    }

    const fn options(self) -> Known {
        match self {
            Self::Method => Known { with_value: &["name"], flags: &["must_exist", "creates"] },
            Self::Task => Known {
                with_value: &["name", "tries", "timeout", "limit", "then", "on_failure", "keep_output"],
                flags: &["output"],
            },
            Self::Alarm => Known { with_value: &["limit"], flags: &[] },
        }
    }
}

/// A function that is served. In its types, `Self` has been replaced by the type of the state.
pub struct Function {
    pub role: Role,
    pub ident: Ident,
    /// The name that is stored.
    pub name: String,
    pub visibility: Visibility,
    /// Its `#[cfg]` attributes, which apply to all that is generated for it.
    pub conditions: Vec<Attribute>,
    pub is_async: bool,
    pub options: Options,
    pub parameters: Vec<Parameter>,
    pub returns: Returns,
    /// Whether it has no argument, but follows a task that returns `()`. It is then sent that value, and ignores it.
    pub ignores_unit: bool,
}

impl Function {
    /// The names and the types of the caller's arguments.
    pub fn arguments(&self) -> (Vec<&Ident>, Vec<&Type>) {
        let arguments = self.parameters.iter().filter_map(|parameter| match parameter {
            Parameter::Argument(name, ty) => Some((name, ty)),
            Parameter::State | Parameter::Context | Parameter::Shared(_) => None,
        });
        arguments.unzip()
    }
}

/// The kind with those of its functions that have no mistake. `None` if the block as a whole cannot declare one.
pub fn read(options: TokenStream, block: &mut ItemImpl, mistakes: &mut Vec<Error>) -> Option<Kind> {
    let state = (*block.self_ty).clone();
    let mut functions = Vec::new();
    let mut derived = Vec::new();
    for item in &mut block.items {
        let ImplItem::Fn(function) = item else { continue };
        match table::take_derived(function) {
            Ok(table) => derived.extend(table),
            Err(mistake) => mistakes.push(mistake),
        }
        match read_function(function, &state) {
            Ok(served) => functions.extend(served),
            Err(mistake) => mistakes.push(mistake),
        }
    }

    // A `then` may name a method that was left out for its own mistake, and that needs no second error.
    let is_complete = mistakes.is_empty();
    mistakes.extend(check_names(&functions).err());
    for at in 0..functions.len() {
        for option in ["then", "on_failure"] {
            let Err(mistake) = link(&mut functions, at, option) else { continue };
            functions[at].options.0.retain(|it| it.name != option);
            if is_complete {
                mistakes.push(mistake);
            }
        }
    }

    read_kind(options, block, functions, derived).map_err(|mistake| mistakes.push(mistake)).ok()
}

fn read_kind(
    options: TokenStream,
    block: &ItemImpl,
    functions: Vec<Function>,
    derived: Vec<table::Derived>,
) -> Result<Kind> {
    let state = (*block.self_ty).clone();
    if let Some((_, path, _)) = &block.trait_ {
        return Err(Error::new_spanned(path, "put `#[object]` on a plain `impl TYPE`, and not on that of a trait"));
    }

    let not_one_type =
        || Error::new_spanned(&state, "a kind has one type of state; name a struct or an enum without generics");
    if !block.generics.params.is_empty() {
        return Err(not_one_type());
    }
    let segment = signature::last_segment(&state).ok_or_else(not_one_type)?;

    let ident = segment.ident.unraw();
    let options = Options::read(options, &KIND_OPTIONS)?;
    let name = options.stored_name(&ident, ident.to_string().to_snake_case())?;
    let inserted = table::inserted(&options)?;
    Ok(Kind { state, ident, name, options, functions, inserted, derived })
}

/// `None` for a helper, which has none of our attributes.
fn read_function(function: &mut ImplItemFn, state: &Type) -> Result<Option<Function>> {
    let marks = Vec::from_iter(function.attrs.extract_if(.., |it| Role::of(it).is_some()));
    let shared_marks = signature::take_shared_marks(&mut function.sig);
    deletion::pass_state(function)?;
    let ident = function.sig.ident.clone();
    let mark = match &marks[..] {
        [] if shared_marks.contains(&true) => {
            return Err(Error::new_spanned(
                ident,
                "only a served function gets shared values; add `#[method]` or `#[task]`",
            ));
        }
        [] => return Ok(None),
        [mark] => mark,
        [_, second, ..] => return Err(Error::new_spanned(second, "a function is served in one way; remove this")),
    };

    let role = Role::of(mark).expect("only such attributes were taken");
    let options = match &mark.meta {
        Meta::Path(_) => Options::default(),
        Meta::List(_) | Meta::NameValue(_) => Options::read(mark.meta.require_list()?.tokens.clone(), &role.options())?,
    };

    let signature: syn::Signature = syn::parse2(replace_self(function.sig.to_token_stream(), state))?;
    let parameters = signature::parameters(role, &signature, &shared_marks)?;
    let returns = match role {
        Role::Method | Role::Task => signature::returns(&signature)?,
        // Nobody reads an alarm's result, and any error will do.
        Role::Alarm => Returns { value: parse_quote!(()), error: None },
    };
    Ok(Some(Function {
        role,
        name: options.stored_name(&ident, ident.unraw().to_string())?,
        ident,
        visibility: function.vis.clone(),
        conditions: conditions::of(&function.attrs).iter().map(|it| parse_quote!(#[cfg(#it)])).collect(),
        is_async: signature.asyncness.is_some(),
        options,
        parameters,
        returns,
        ignores_unit: false,
    }))
}

/// The generated code also uses a function's types outside of the user's `impl`, where `Self` means something else.
fn replace_self(tokens: TokenStream, state: &Type) -> TokenStream {
    let replaced = tokens.into_iter().flat_map(|token| match token {
        TokenTree::Ident(ident) if ident == "Self" => state.to_token_stream(),
        TokenTree::Group(group) => {
            let mut inner = Group::new(group.delimiter(), replace_self(group.stream(), state));
            inner.set_span(group.span());
            inner.into_token_stream()
        }
        TokenTree::Ident(_) | TokenTree::Punct(_) | TokenTree::Literal(_) => token.into(),
    });
    replaced.collect()
}

fn check_names(functions: &[Function]) -> Result<()> {
    let unconditional = Vec::from_iter(functions.iter().filter(|it| it.conditions.is_empty()));
    for (at, function) in unconditional.iter().enumerate() {
        let mut same_role = unconditional[..at].iter().filter(|it| it.role == function.role);
        if function.role == Role::Alarm && same_role.next().is_some() {
            return Err(Error::new_spanned(&function.ident, "a kind has one `#[alarm]`; use timers for more"));
        }
        if let Some(earlier) = same_role.find(|it| it.name == function.name) {
            let advice = format!("`{}` has the name \"{}\" too; give one of them another", earlier.ident, earlier.name);
            return Err(Error::new_spanned(&function.ident, advice));
        }
    }
    Ok(())
}

/// Checks the method that the `option` of the task `functions[at]` names, if it has that option.
fn link(functions: &mut [Function], at: usize, option: &str) -> Result<()> {
    let task = &functions[at];
    let Some(named) = task.options.value(option).cloned() else { return Ok(()) };
    let given = if option == "then" { task.returns.value.clone() } else { parse_quote!(TaskFailure) };

    let ident = if let Expr::Path(path) = &named { path.path.get_ident() } else { None };
    let is_named = |function: &Function| function.role == Role::Method && Some(&function.ident) == ident;
    if !functions.iter().any(is_named) {
        let advice = format!("`{option}` takes the bare name of a function in this `impl` that has `#[method]`");
        return Err(Error::new_spanned(named, advice));
    }

    // With `#[cfg]`, several methods may have that name.
    let is_unit = matches!(&given, Type::Tuple(tuple) if tuple.elems.is_empty());
    let mut fits = false;
    for method in functions.iter_mut().filter(|it| is_named(it)) {
        let arguments = method.arguments().0.len();
        method.ignores_unit |= arguments == 0 && is_unit;
        fits |= arguments == 1 || (arguments == 0 && is_unit);
    }
    if fits {
        return Ok(());
    }

    let given = given.to_token_stream();
    let method = named.to_token_stream();
    let advice = format!("`{method}` follows the task, so give it one argument, of the type `{given}`");
    Err(Error::new_spanned(named, advice))
}
