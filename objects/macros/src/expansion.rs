//! Writes the code for a kind: its constants, its handle, and its `impl Object`.
//!
//! All that is written for a function is located at that function's name, so the compiler's errors point there.
//!
//! Only local variables are hygienic. So the code imports no name, and the items that it declares around the user's types
//! have names that begin with `__`.

use crate::declaration::{Function, Kind, Role};
use crate::options::Given;
use crate::signature::Parameter;
use crate::{library, table};
use proc_macro2::{Span, TokenStream};
use quote::{ToTokens, format_ident, quote, quote_spanned};
use syn::ext::IdentExt;
use syn::spanned::Spanned;
use syn::{Expr, Ident, Index, Type};

pub fn expand(kind: &Kind) -> TokenStream {
    let state = &kind.state;
    let of_role = |role| kind.functions.iter().filter(move |it| it.role == role);
    let defined = || of_role(Role::Method).chain(of_role(Role::Task));

    let checks = defined().map(checks);
    let constants = defined().map(|function| constant(kind, function));
    let handle = handle(kind);
    let object = object(kind);
    quote_spanned! {at(state)=>
        #(#checks)*

        #[allow(dead_code)]
        impl #state {
            #(#constants)*
        }

        #handle
        #object
    }
}

/// A span that points to `tokens`, but belongs to the macro. So lints know that the code is generated, and its local
/// variables cannot collide with the user's names.
fn at(tokens: &impl Spanned) -> Span {
    Span::mixed_site().located_at(tokens.span())
}

/// Checks the function's types, so that the first error for a wrong one says how to mend it.
fn checks(function: &Function) -> TokenStream {
    let Function { conditions, returns, .. } = function;
    let value = &returns.value;
    let (_, mut values) = function.arguments();
    values.push(value);
    let generated = |span| {
        let library = library::path(span);
        quote_spanned!(span=> #library::__generated)
    };

    let last_check = match &returns.error {
        Some(error) => {
            let generated = generated(at(error));
            quote_spanned!(at(error)=> #generated::check_error::<#error>())
        }
        // An `Err` behind an alias would be stored as a result, and the turn would commit.
        None => {
            let generated = generated(at(value));
            quote_spanned! {at(value)=>
                ::std::assert!(
                    !#generated::Returned::<#value>::IS_RESULT,
                    "an alias hides this `Result`; write out `MethodResult<VALUE>` or `Result<VALUE, Failure<REFUSAL>>`",
                )
            }
        }
    };
    let generated = generated(Span::call_site());
    quote! {
        #(#conditions)*
        const _: () = {
            #[allow(unused_imports)]
            use #generated::NoResult as _;
            #(#generated::check_value::<#values>();)*
            #last_check;
        };
    }
}

fn constant_name(function: &Ident) -> Ident {
    Ident::new(&function.unraw().to_string().to_uppercase(), at(function))
}

/// The `Method` or the `TaskDefinition`. Each option but `name` is the function of that name on it.
fn constant(kind: &Kind, function: &Function) -> TokenStream {
    let Function { ident, name, visibility, conditions, .. } = function;
    let constant = constant_name(ident);
    let value = &function.returns.value;
    let (_, types) = function.arguments();
    let arguments = as_sent(function, &types);

    let options = function.options.0.iter().filter(|it| it.name != "name").map(|Given { name, value }| match value {
        Some(Expr::Path(method)) if name == "then" || name == "on_failure" => {
            let method = method.path.get_ident().map(constant_name);
            quote!(.#name(Self::#method))
        }
        _ => quote!(.#name(#value)),
    });
    let (definition, define, what) = match function.role {
        Role::Task => (quote!(TaskDefinition), quote!(task), "task"),
        Role::Method | Role::Alarm => (quote!(Method), quote!(method), "method"),
    };
    let library = library::path(at(ident));
    let doc = format!("The definition of the {what} `{}.{name}`.", kind.name);
    quote_spanned! {at(ident)=>
        #(#conditions)*
        #[doc = #doc]
        #visibility const #constant: #library::#definition<Self, #arguments, #value> =
            <Self as #library::Object>::KIND.#define(#name) #(#options)*;
    }
}

/// The tuple of the arguments' names or types, as it is sent.
fn as_sent(function: &Function, arguments: &[impl ToTokens]) -> TokenStream {
    if function.ignores_unit { quote!(((),)) } else { quote!((#(#arguments,)*)) }
}

fn handle_name(kind: &Kind) -> Ident {
    format_ident!("{}Handle", kind.ident, span = at(&kind.ident))
}

/// The handle's type, and one `impl` for each way to the object.
fn handle(kind: &Kind) -> TokenStream {
    let state = &kind.state;
    let handle = handle_name(kind);
    let library = library::path(at(state));
    let doc = format!("The methods and tasks of one `{}`. `Way` says how they are reached.", kind.ident);
    let functions = |role, way| {
        let of_role = kind.functions.iter().filter(move |it| it.role == role);
        of_role.map(move |function| handle_function(kind, function, way))
    };
    let calls = functions(Role::Method, Way::Call);
    let task_calls = functions(Role::Method, Way::CallFromTask);
    let messages = functions(Role::Method, Way::Message);
    let starts = functions(Role::Task, Way::Start);

    quote_spanned! {at(state)=>
        #[doc = #doc]
        #[derive(::std::fmt::Debug, ::std::clone::Clone)]
        #[must_use = "name the method or the task that is to run"]
        pub struct #handle<Way>(Way);

        impl<Way> ::std::ops::Deref for #handle<Way> {
            type Target = Way;

            fn deref(&self) -> &Way {
                &self.0
            }
        }

        #[allow(dead_code)]
        impl #handle<#library::Remote<#state>> {
            #(#calls)*
        }

        #[allow(dead_code)]
        impl #handle<&#library::Task<#state>> {
            #(#task_calls)*
        }

        #[allow(dead_code)]
        impl<__Sender> #handle<#library::Message<'_, __Sender, #state>> {
            #(#messages)*
        }

        #[allow(dead_code)]
        impl #handle<#library::TaskStart<'_, #state>> {
            #(#starts)*
        }
    }
}

/// How a handle reaches its object.
#[derive(Clone, Copy)]
enum Way {
    Call,
    CallFromTask,
    Message,
    Start,
}

fn handle_function(kind: &Kind, function: &Function, way: Way) -> TokenStream {
    let Function { ident, visibility, conditions, returns, .. } = function;
    let span = at(ident);
    let library = library::path(span);
    let state = &kind.state;
    let constant = constant_name(ident);
    let (names, types) = function.arguments();
    let arguments = as_sent(function, &names);

    let value = &returns.value;
    let error = returns.error.as_ref().map_or(quote!(#library::MethodError), ToTokens::to_token_stream);
    let generated = quote_spanned!(span=> #library::__generated);
    let parameters = quote!(#(#names: #types),*);
    let (doc, code) = match way {
        Way::Call => (
            "Calls this method. Await the result.",
            quote_spanned! {span=>
                fn #ident(&self, #parameters) -> <#error as #generated::Fails>::Call<#value> {
                    #generated::call::<#error, _, _, _>(&self.0, <#state>::#constant, #arguments)
                }
            },
        ),
        Way::CallFromTask => (
            "Calls this method on the task's own object.\n\n# Errors\nAs `Task::call`.",
            quote_spanned! {span=>
                async fn #ident(&self, #parameters)
                    -> ::std::result::Result<#value, <#error as #generated::Fails>::CallError>
                {
                    #generated::call_from_task::<#error, _, _, _>(self.0, <#state>::#constant, #arguments).await
                }
            },
        ),
        Way::Message => (
            "Runs this method in a later turn, if this turn commits.\n\n# Errors\nAs `Effects::send`.",
            quote_spanned! {span=>
                fn #ident(self, #parameters) -> ::std::result::Result<(), #library::Error> {
                    #generated::send(self.0, <#state>::#constant, #arguments)
                }
            },
        ),
        Way::Start => (
            "Starts this task if this turn commits, and returns its id.\n\n# Errors\nAs `Effects::start`.",
            quote_spanned! {span=>
                fn #ident(self, #parameters) -> ::std::result::Result<::std::string::String, #library::Error> {
                    #generated::start(self.0, <#state>::#constant, #arguments)
                }
            },
        ),
    };
    quote_spanned!(span=> #(#conditions)* #[doc = #doc] #visibility #code)
}

fn object(kind: &Kind) -> TokenStream {
    let Kind { state, name, .. } = kind;
    let handle = handle_name(kind);
    let library = library::path(at(state));
    let change = kind.options.value("options").map_or(quote!(|options| options), ToTokens::to_token_stream);
    let options = quote_spanned!(at(state)=> #library::__generated::options(#change));
    let options = table::added_to(&options, state, &kind.inserted, &kind.derived);
    let live = kind.options.value("live").map(|model| {
        let library = library::path(at(model));
        let serve = quote_spanned!(at(model)=> #library::__generated::serve_live::<Self, #model>);
        quote_spanned!(at(state)=> #serve(store, all_shared)?;)
    });
    let registrations = kind.functions.iter().map(|function| registration(kind, function));
    quote_spanned! {at(state)=>
        impl #library::Object for #state {
            const KIND: #library::Kind<Self> = #library::Kind::new(#name).options(|| #options);

            type Handle<Way> = #handle<Way>;

            fn handle<Way>(way: Way) -> #handle<Way> {
                #handle(way)
            }

            #[allow(unused_variables)]
            fn serve(
                store: &#library::Store,
                all_shared: &#library::__generated::Shared,
            ) -> ::std::result::Result<#library::Methods, #library::Error> {
                let objects = #library::__generated::declare(store, <Self as #library::Object>::KIND)?;
                #live
                let methods = #library::Methods::new();
                #(#registrations)*
                ::std::result::Result::Ok(methods)
            }
        }
    }
}

/// The statement of `Object::serve` that adds one function to `methods`.
fn registration(kind: &Kind, function: &Function) -> TokenStream {
    let Function { ident, conditions, returns, .. } = function;
    let span = at(ident);
    let library = library::path(span);
    let state = &kind.state;
    let constant = constant_name(ident);
    let value = &returns.value;
    let full_name = format!("{}.{}", kind.name, function.name);

    let shared = shared_types(function);
    let (names, types) = function.arguments();
    let parameters = if function.ignores_unit { quote!((): ()) } else { quote!(#(#names: #types),*) };
    let run = run(state, function);
    let generated = quote_spanned!(span=> #library::__generated);
    let with_handler = match function.role {
        Role::Method if function.is_async => quote_spanned! {span=>
            async fn __handler(
                turn: &mut #library::Turn<#state>,
                shared: (#(::std::sync::Arc<#shared>,)*),
                #parameters
            ) -> #library::MethodResult<#value> {
                let (state, context) = turn.split();
                #run
            }
            #generated::add_async_method(methods, Self::#constant, shared, __handler)
        },
        Role::Method => quote_spanned! {span=>
            #generated::add_method(methods, Self::#constant, move |turn: &mut #library::Turn<Self>, #parameters| {
                let (state, context) = turn.split();
                #run
            })
        },
        Role::Task => quote_spanned! {span=>
            #generated::add_task(methods, Self::#constant, move |context: #library::Task<Self>, #parameters| {
                let shared = ::std::clone::Clone::clone(&shared);
                async move { #run }
            })
        },
        Role::Alarm => {
            let default = quote!(#generated::DEFAULT_MAX_ALARMS);
            let limit = function.options.value("limit").map_or(default, ToTokens::to_token_stream);
            quote_spanned! {span=>
                objects.on_alarm(#limit, move |context, #parameters| {
                    let shared = ::std::clone::Clone::clone(&shared);
                    async move { #run }
                })?;
                methods
            }
        }
    };

    quote_spanned! {span=>
        #(#conditions)*
        let methods = {
            let shared = (#(all_shared.get::<#shared>(#full_name)?,)*);
            #with_handler
        };
    }
}

fn shared_types(function: &Function) -> Vec<&Type> {
    let types = function.parameters.iter().filter_map(|parameter| match parameter {
        Parameter::Shared(ty) => Some(ty),
        Parameter::State | Parameter::Context | Parameter::Argument(..) => None,
    });
    types.collect()
}

/// The expression that runs the user's function. It uses the variables `state`, `context` and `shared`.
fn run(state: &Type, function: &Function) -> TokenStream {
    let ident = &function.ident;
    let span = at(ident);
    let library = library::path(span);
    let mut shared_indexes = (0..).map(Index::from);
    let values = function.parameters.iter().map(|parameter| match parameter {
        Parameter::State => quote_spanned!(span=> state),
        Parameter::Context => quote_spanned!(span=> context),
        Parameter::Shared(_) => {
            let index = shared_indexes.next();
            quote_spanned!(span=> &*shared.#index)
        }
        Parameter::Argument(name, _) => quote!(#name),
    });

    let mut call = quote_spanned!(span=> <#state>::#ident(#(#values),*));
    if function.is_async {
        call = quote_spanned!(span=> #call.await);
    }
    match (function.role, &function.returns.error) {
        (Role::Alarm, _) => call,
        (Role::Method | Role::Task, Some(_)) => {
            quote_spanned!(span=> #library::__generated::returned(#call))
        }
        (Role::Method | Role::Task, None) => quote_spanned!(span=> #library::MethodResult::Ok(#call)),
    }
}
