//! Reads the options in an attribute's parentheses, as in `#[task(tries = 3, output)]`.

use proc_macro2::TokenStream;
use syn::parse::Parser;
use syn::{Error, Expr, ExprLit, Ident, Lit, Result};

const MAX_NAME_BYTES: usize = 128;

/// The options that one attribute takes.
pub struct Known {
    /// Those that are written `name = value`.
    pub with_value: &'static [&'static str],
    /// Those that stand alone.
    pub flags: &'static [&'static str],
}

/// The options that were given, in their order.
#[derive(Default)]
pub struct Options(pub Vec<Given>);

pub struct Given {
    pub name: Ident,
    /// `None` for a flag.
    pub value: Option<Expr>,
}

impl Options {
    pub fn read(tokens: TokenStream, known: &Known) -> Result<Self> {
        let mut options = Vec::<Given>::new();
        let parser = syn::meta::parser(|meta| {
            let name = meta.path.require_ident()?.clone();
            let is_among = |names: &[&str]| names.iter().any(|it| name == it);
            if options.iter().any(|earlier| earlier.name == name) {
                return Err(meta.error(format!("`{name}` is given twice; remove one")));
            }

            let value = if is_among(known.with_value) {
                let value = meta.value().map_err(|_| meta.error(format!("write `{name} = …`")))?;
                Some(value.parse()?)
            } else if is_among(known.flags) {
                None
            } else {
                let all = [known.with_value, known.flags].concat().join("`, `");
                return Err(meta.error(format!("there is no option `{name}` here; use one of `{all}`")));
            };
            options.push(Given { name, value });
            Ok(())
        });
        parser.parse2(tokens)?;
        Ok(Self(options))
    }

    pub fn value(&self, name: &str) -> Option<&Expr> {
        self.0.iter().find(|it| it.name == name)?.value.as_ref()
    }

    /// The name that is stored: the option `name`, or else `default`, which was made from `owner`.
    pub fn stored_name(&self, owner: &Ident, default: String) -> Result<String> {
        let (name, span) = match self.value("name") {
            Some(Expr::Lit(ExprLit { lit: Lit::Str(text), .. })) => (text.value(), text.span()),
            Some(other) => return Err(Error::new_spanned(other, "write the name in quotes")),
            None => (default, owner.span()),
        };

        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        if (1..=MAX_NAME_BYTES).contains(&name.len()) && name.bytes().all(is_allowed) {
            return Ok(name);
        }
        let advice = format!("give a `name` of 1 to {MAX_NAME_BYTES} ASCII letters, digits, `.`, `_` or `-`");
        Err(Error::new(span, advice))
    }
}
