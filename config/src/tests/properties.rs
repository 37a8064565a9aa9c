//! What holds for every key and every text.

use super::*;

/// A text that a kind accepts, drawn from its whole range.
fn accepted_text(kind: Kind, g: &mut Gen) -> String {
    let within = |min: u64, max: u64, g: &mut Gen| match u64::arbitrary(g) % 4 {
        0 => min,
        1 => max,
        _ => min + u64::arbitrary(g) % (max - min + 1),
    };
    match kind {
        Kind::Duration { min, max } => {
            let [min, max] = [min, max].map(|span| u64::try_from(span.as_millis()).unwrap());
            format!("{}ms", within(min, max, g))
        }
        Kind::Whole { min, max } => within(min, max, g).to_string(),
        Kind::OneOf(words) => (*g.choose(words).unwrap()).to_owned(),
        Kind::Name => format!("n{}.x-{}", u64::arbitrary(g), u8::arbitrary(g)),
        Kind::Address | Kind::Listen => format!("127.0.0.1:{}", within(1, 65_535, g)),
        Kind::Addresses => (0..within(1, 16, g)).map(|host| format!("h{host}:1")).collect::<Vec<_>>().join(","),
        Kind::Allowance => format!("{}ppm", within(0, 100_000, g)),
        Kind::Storage(_) => {
            (*g.choose(&["memory:", "sqlite:a b/\"ü", "sqlite:/x", "postgres://me@db/x", "redis://h/1"]).unwrap())
                .to_owned()
        }
        Kind::SharedStorage(_) => (*g.choose(&["memory:", "sqlite:/x", "postgres://me@db/x"]).unwrap()).to_owned(),
        Kind::File => format!("/etc/{}", u8::arbitrary(g)),
        Kind::Archive => (*g.choose(&["file:///a b/\"ü", "s3://my-bucket", "s3://b.2-c/a/b=c"]).unwrap()).to_owned(),
        Kind::Endpoint => (*g.choose(&["https://s3.example", "http://127.0.0.1:9000"]).unwrap()).to_owned(),
        Kind::Region => format!("eu-west-{}", u8::arbitrary(g)),
        Kind::List => format!("t{},u", u8::arbitrary(g)),
        Kind::Apps => format!("t{}=http://127.0.0.1:{}", u8::arbitrary(g), 1 + u16::arbitrary(g) % 60_000),
    }
}

/// One key of a command with an accepted text, and how it is set.
#[derive(Debug, Clone)]
struct Setting {
    key: &'static Key,
    text: String,
    way: u8,
}

fn setting(keys: &[&'static Key], g: &mut Gen) -> Setting {
    let key = *g.choose(keys).unwrap();
    let text = match key.path {
        "agents.uses" => "t.m=q:1,t.*=none".to_owned(),
        "route.key" => "path:/rooms/{key},cookie:room".to_owned(),
        "route.cors_origins" => "https://a.test,http://localhost:5173".to_owned(),
        "route.trusted_proxies" => "10.0.0.0/8,::1".to_owned(),
        _ => accepted_text(key.kind, g),
    };
    Setting { key, text, way: u8::arbitrary(g) % 3 }
}

/// Set by any way, the same text is shown again; two accepted values may still contradict each other.
fn comes_back<T: Configuration>(Setting { key, text, way }: &Setting) {
    let loaded = match way {
        0 => from_text::<T>(&format!("[{}]\n{} = {}\n", key.section(), key.name(), key.kind.toml(text))),
        1 => load::<T>(&env(&[(&key.variable(), text)])),
        _ => load::<T>(&flags(&[&format!("{}={text}", key.path)])),
    };
    match loaded {
        Ok(loaded) => {
            let shown = loaded.render_show().into_iter().find(|shown| shown.key == key.path).unwrap();
            assert_eq!(&shown.value, text, "{}", key.path);
        }
        Err(error) => {
            let contradictions = error.problems.iter().all(|problem| matches!(problem, Problem::Contradiction { .. }));
            assert!(contradictions, "{}={text}: {error}", key.path);
        }
    }
}

#[derive(Debug, Clone)]
struct Settings(Setting, Setting, Setting);

impl Arbitrary for Settings {
    fn arbitrary(g: &mut Gen) -> Self {
        Self(setting(ManagerConfig::keys(), g), setting(ExecutorConfig::keys(), g), setting(GatewayConfig::keys(), g))
    }
}

#[test]
fn every_accepted_value_comes_back_as_it_was_set() {
    fn holds(Settings(manager, executor, gateway): Settings) -> bool {
        comes_back::<ManagerConfig>(&manager);
        comes_back::<ExecutorConfig>(&executor);
        comes_back::<GatewayConfig>(&gateway);
        true
    }
    QuickCheck::new().tests(400).quickcheck(holds as fn(Settings) -> bool);
}

#[test]
fn no_text_whatever_makes_loading_panic() {
    fn text_holds(text: String, key: usize, value: String) -> bool {
        let keys = ExecutorConfig::keys();
        let key = keys[key % keys.len()];
        let _ = from_text::<ExecutorConfig>(&text);
        let _ = from_text::<ExecutorConfig>(&format!("[{}]\n{} = {value}", key.section(), key.name()));
        let _ = from_text::<ExecutorConfig>(&format!("{value:?} = {text:?}"));
        let variable = key.variable();
        let sources = env(&[(&variable, &value), (&format!("{ENV_PREFIX}{text}"), &value)]);
        let problems = load::<ExecutorConfig>(&sources).map_err(|error| error.to_string());
        let flagged =
            load::<ExecutorConfig>(&flags(&[&text, &format!("{}={value}", key.path), &format!("{text}={value}")]));
        let shown = [problems.err(), flagged.err().map(|error| error.to_string())];
        shown.into_iter().flatten().all(|shown| !shown.chars().any(|c| c.is_control() && c != '\n'))
    }
    QuickCheck::new().tests(200).quickcheck(text_holds as fn(String, usize, String) -> bool);
}
