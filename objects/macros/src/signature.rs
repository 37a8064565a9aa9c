//! Reads the parameters and the result of one served function.

use crate::declaration::Role;
use crate::library;
use proc_macro2::Span;
use quote::{ToTokens, format_ident};
use syn::{
    Error, FnArg, GenericArgument, Ident, Pat, PatType, PathArguments, PathSegment, Result, ReturnType, Signature,
    Type, parse_quote,
};

const MAX_ARGUMENTS: usize = 8;

/// Where the value of a parameter comes from.
pub enum Parameter {
    /// `self`.
    State,
    /// What the role provides: a method's `Effects`, a task's `Task`, or an alarm's `Objects`.
    Context,
    /// A value of the service, of this type.
    Shared(Type),
    /// The caller.
    Argument(Ident, Type),
}

/// What a function returns.
pub struct Returns {
    pub value: Type,
    /// `None` if it returns the value alone.
    pub error: Option<Type>,
}

/// Removes each `#[shared]`, and returns for each parameter whether it had one.
pub fn take_shared_marks(signature: &mut Signature) -> Vec<bool> {
    let marks = signature.inputs.iter_mut().map(|input| {
        let FnArg::Typed(typed) = input else { return false };
        let before = typed.attrs.len();
        typed.attrs.retain(|it| !it.path().is_ident("shared"));
        typed.attrs.len() < before
    });
    marks.collect()
}

pub fn parameters(role: Role, signature: &Signature, shared_marks: &[bool]) -> Result<Vec<Parameter>> {
    check_form(role, signature)?;

    let mut parameters = Vec::new();
    for (index, input) in signature.inputs.iter().enumerate() {
        parameters.push(match input {
            FnArg::Receiver(_) => Parameter::State,
            FnArg::Typed(typed) if shared_marks[index] => shared(typed)?,
            FnArg::Typed(typed) if is_context(role, &typed.ty)? => Parameter::Context,
            FnArg::Typed(typed) => argument(typed, index)?,
        });
    }

    let arguments = parameters.iter().filter(|it| matches!(it, Parameter::Argument(..))).count();
    if arguments > MAX_ARGUMENTS {
        let advice = format!("there may be {MAX_ARGUMENTS} arguments at most; put them into a struct");
        return Err(Error::new_spanned(&signature.ident, advice));
    }
    if role == Role::Alarm && arguments != 1 {
        return Err(Error::new_spanned(&signature.ident, "an alarm has one argument; write `key: String`"));
    }
    Ok(parameters)
}

/// Checks the receiver, `async` and the generics.
fn check_form(role: Role, signature: &Signature) -> Result<()> {
    if !signature.generics.params.is_empty() {
        let advice = "a served function cannot be generic; name the types that its callers send";
        return Err(Error::new_spanned(&signature.generics, advice));
    }

    match (role, signature.receiver()) {
        (Role::Method, None) => {
            let advice = "a method runs on the object's state; add `&mut self` or `&self` as its first parameter";
            Err(Error::new_spanned(&signature.ident, advice))
        }
        (Role::Method, Some(receiver)) if receiver.reference.is_none() => {
            Err(Error::new_spanned(receiver, "the turn keeps the state; write `&mut self` or `&self`"))
        }
        (Role::Task, Some(receiver)) => {
            let advice = "a task runs outside a turn, so it has no state; replace this by `task: Task<Self>`, \
                          and reach the state by `task.to_self()`";
            Err(Error::new_spanned(receiver, advice))
        }
        (Role::Alarm, Some(receiver)) => {
            let advice = "an alarm runs outside a turn, so it has no state; replace this by `objects: Objects<Self>`";
            Err(Error::new_spanned(receiver, advice))
        }
        (Role::Task | Role::Alarm, None) if signature.asyncness.is_none() => {
            Err(Error::new_spanned(signature.fn_token, "this runs outside a turn, and may wait; write `async fn`"))
        }
        (Role::Method, Some(_)) | (Role::Task | Role::Alarm, None) => Ok(()),
    }
}

fn shared(typed: &PatType) -> Result<Parameter> {
    if let Type::Reference(reference) = &*typed.ty
        && reference.mutability.is_none()
    {
        return Ok(Parameter::Shared((*reference.elem).clone()));
    }
    let advice = "all objects share this value; take it as `&TYPE`, and put what changes into a `Mutex`";
    Err(Error::new_spanned(&typed.ty, advice))
}

/// Whether `ty` is what `role` provides. Fails if it is meant to be, but is written wrongly or belongs to another role.
fn is_context(role: Role, ty: &Type) -> Result<bool> {
    let (is_reference, referent) = if let Type::Reference(it) = ty { (true, &*it.elem) } else { (false, ty) };
    let Some(segment) = last_segment(referent) else { return Ok(false) };
    let name = segment.ident.to_string();

    // A user's own type may be called `Task` or `Turn`. Ours have the state as their parameter, and `Effects` is borrowed.
    let has_parameter = type_arguments(segment).len() == 1;
    let is_ours = ["Effects", "Turn", "Task", "Objects"].contains(&&*name) && has_parameter;
    let is_bare_effects = name == "Effects" && is_reference;
    if !is_ours && !is_bare_effects {
        return Ok(false);
    }

    let (expected, must_borrow, advice) = match role {
        Role::Method => ("Effects", true, "a method gets its turn as `turn: &mut Effects<Self>`"),
        Role::Task => ("Task", false, "a task has no turn; it gets `task: Task<Self>`"),
        Role::Alarm => ("Objects", false, "an alarm has no turn; it gets `objects: Objects<Self>`"),
    };
    if name == expected && is_reference == must_borrow && has_parameter {
        return Ok(true);
    }
    Err(Error::new_spanned(ty, advice))
}

fn argument(typed: &PatType, index: usize) -> Result<Parameter> {
    if let Type::Reference(reference) = &*typed.ty {
        let borrowed = reference.elem.to_token_stream().to_string();
        let advice = if borrowed == "str" {
            "an argument is decoded from JSON, so it cannot be borrowed; write `String`".to_owned()
        } else if matches!(*reference.elem, Type::Slice(_)) {
            "an argument is decoded from JSON, so it cannot be borrowed; write `Vec<…>`, or `Bytes`".to_owned()
        } else {
            format!(
                "an argument is decoded from JSON, so it cannot be borrowed; write `{borrowed}`, \
                 or put `#[shared]` before the parameter if the service provides it"
            )
        };
        return Err(Error::new_spanned(&typed.ty, advice));
    }
    if let Type::ImplTrait(_) = &*typed.ty {
        return Err(Error::new_spanned(&typed.ty, "an argument is decoded from JSON; name its type"));
    }

    let unnamed = || format_ident!("argument_{index}", span = Span::mixed_site());
    let name = if let Pat::Ident(it) = &*typed.pat { it.ident.clone() } else { unnamed() };
    Ok(Parameter::Argument(name, (*typed.ty).clone()))
}

pub fn returns(signature: &Signature) -> Result<Returns> {
    let ReturnType::Type(_, ty) = &signature.output else {
        return Ok(Returns { value: parse_quote!(()), error: None });
    };
    let segment = last_segment(ty);
    let name = segment.map(|it| it.ident.to_string()).unwrap_or_default();
    let library = library::path(Span::call_site());
    let method_error = || Some(parse_quote!(#library::MethodError));

    let returns = match (&*name, &segment.map(type_arguments).unwrap_or_default()[..]) {
        ("MethodResult", []) => Returns { value: parse_quote!(()), error: method_error() },
        ("MethodResult", [value]) => Returns { value: (*value).clone(), error: method_error() },
        ("Result", [value, error]) => Returns { value: (*value).clone(), error: Some((*error).clone()) },
        ("Result" | "MethodResult", _) => {
            let advice = "return `MethodResult<VALUE>`, or `Result<VALUE, Failure<REFUSAL>>`; \
                          for an `anyhow::Error`, import `OrFail` and write `.or_fail()?`";
            return Err(Error::new_spanned(ty, advice));
        }
        _ => Returns { value: (**ty).clone(), error: None },
    };

    if let Type::Reference(_) | Type::ImplTrait(_) = &returns.value {
        let advice = "a result is sent as JSON; return an owned value, such as a clone, and name its type";
        return Err(Error::new_spanned(&returns.value, advice));
    }
    Ok(returns)
}

pub fn last_segment(ty: &Type) -> Option<&PathSegment> {
    if let Type::Group(group) = ty {
        return last_segment(&group.elem);
    }
    let Type::Path(path) = ty else { return None };
    path.path.segments.last()
}

fn type_arguments(segment: &PathSegment) -> Vec<&Type> {
    let PathArguments::AngleBracketed(arguments) = &segment.arguments else { return Vec::new() };
    let types = arguments.args.iter().filter_map(|it| if let GenericArgument::Type(ty) = it { Some(ty) } else { None });
    types.collect()
}
