//! The attributes `object` and `live`. Use them through `leasehold-objects`, which has the types that they refer to.
//!
//! `declaration` reads an `impl` block, and reports each mistake at the user's own line. `expansion` writes the
//! constants, the handle and the list of handlers for what was read.

mod conditions;
mod declaration;
mod deletion;
mod expansion;
mod library;
mod live;
mod options;
mod signature;
mod table;

use proc_macro::TokenStream;
use quote::quote;
use syn::{Error, Item, ItemImpl};

/// Declares a kind of object. Put it on an `impl` of the type of the state. docs/languages/rust.md is the guide.
///
/// ```ignore
/// #[object]
/// impl Account {
///     #[method]
///     fn transfer(&mut self, turn: &mut Effects<Self>, to: String, amount: u64) -> Result<u64, Failure<Refusal>> {
///         self.withdraw(amount)?;
///         turn.to::<Account>(&to).deposit(amount)?;
///         Ok(turn.log("ledger").append(&self.balance)?)
///     }
///
///     #[task(tries = 3, then = mailed)]
///     async fn mail(#[shared] mailer: &Mailer, text: String) -> MethodResult {
///         Ok(mailer.send(&text).await?)
///     }
/// }
/// ```
///
/// Only the functions that have one of these attributes are served. The others stay as they are.
///
/// | Attribute | The function | Options |
/// | --- | --- | --- |
/// | `#[method]` | plain or `async`; takes `&mut self` or `&self`, and may take `&mut Effects<Self>` | `name`, `must_exist`, `creates` |
/// | `#[task]` | `async`; takes no `self`, and may take `Task<Self>` | `name`, `tries`, `timeout`, `limit`, `then`, `on_failure`, `output`, `keep_output` |
/// | `#[alarm]` | `async`; takes the key as a `String`, and may take `Objects<Self>` | `limit` |
/// | `#[table]` | takes `&self`, and may take the key as a `&str`; returns an `Option` or a `Vec` of rows | `name`, `key`, `version` |
///
/// A parameter `#[shared] name: &V` gets the value that was given to `Service::with`, or the `Client`. All other
/// parameters are the caller's arguments. A method or a task returns a plain value, a `MethodResult<VALUE>`, or a
/// `Result<VALUE, Failure<REFUSAL>>`.
///
/// There may be up to 8 arguments. A missing last one is read as `null`, so a new release can add an `Option` at the
/// end.
///
/// The kind's name is that of the type in `snake_case`, and a method's or a task's that of its function. These names
/// are stored, so keep the old one with `name = "…"` when you rename the type or a function.
///
/// To set the kind's options, write `#[object(options = |options| options.store_initial(true))]`.
///
/// `#[table(name = "public.members", key = "person")]` declares a `DerivedTable`, whose column `person` holds the
/// object's key. `#[object(inserts = [LEDGER])]` lists each `Table` into which the kind's turns insert.
/// If a fill cannot store an object's row, that object's turns still commit as long as they leave the row unchanged.
///
/// `#[object(live = MODEL)]` gives the kind a [`live`](macro@live) model.
///
/// Each method and task also gets a constant in capitals, such as `Account::TRANSFER`, for the functions that take a
/// `Method` or a `TaskDefinition`.
#[proc_macro_attribute]
pub fn object(options: TokenStream, item: TokenStream) -> TokenStream {
    let mut block = match syn::parse(item) {
        Ok(Item::Impl(block)) => block,
        Ok(other) => {
            let advice = "put `#[object]` on an `impl` of the state's type, and derive serde's traits for the type";
            let error = Error::new(proc_macro2::Span::call_site(), advice).into_compile_error();
            return quote!(#other #error).into();
        }
        Err(error) => return error.into_compile_error().into(),
    };

    // The block and all that is right in it are written out even after a mistake, so that no further errors follow.
    let mut mistakes = Vec::new();
    let kind = declaration::read(options.into(), &mut block, &mut mistakes);
    let generated = kind.as_ref().map(expansion::expand);
    let mistakes = mistakes.into_iter().map(Error::into_compile_error);
    quote!(#(#mistakes)* #block #generated).into()
}

/// Completes an `impl Live for MODEL`. Name the model in its kind's `#[object(live = MODEL)]`.
///
/// Its options are the functions of `LiveOptions`, as in `#[live(must_exist, idle = Duration::from_secs(60))]`. Without a
/// `type Peer`, that is `()`. Without a `load`, the model starts as `Default` says.
#[proc_macro_attribute]
pub fn live(options: TokenStream, item: TokenStream) -> TokenStream {
    let mut block = syn::parse_macro_input!(item as ItemImpl);
    let mistake = live::complete(options.into(), &mut block).err().map(Error::into_compile_error);
    quote!(#mistake #block).into()
}
