//! The samples of docs/objects/tables.md, in Rust. That page links this file.

use leasehold_objects::{Client, Effects, Error, MethodResult, Service, Table, object};
use serde::{Deserialize, Serialize};
use serde_json::json;

type Done = Result<(), Box<dyn std::error::Error>>;

const DDL: &str = "
    CREATE TABLE members (person TEXT PRIMARY KEY, email TEXT NOT NULL);
    CREATE UNIQUE INDEX one_email ON members (email);
    CREATE TABLE worklog (person TEXT NOT NULL, minutes BIGINT NOT NULL);";

#[derive(Default, Serialize, Deserialize)]
struct Person {
    email: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct Member {
    email: String,
}

#[derive(Serialize, Deserialize)]
struct Work {
    person: String,
    minutes: u32,
}

const WORKLOG: Table<Work> = Table::new("public.worklog");

#[object(inserts = [WORKLOG])]
impl Person {
    #[table(name = "public.members", key = "person")]
    fn member(&self) -> Option<Member> {
        self.email.as_ref().map(|email| Member { email: email.to_lowercase() })
    }

    #[method]
    fn set_email(&mut self, email: String) {
        self.email = Some(email);
    }

    #[method]
    fn log_work(&self, turn: &mut Effects<Self>, minutes: u32) -> MethodResult {
        let person = turn.key().to_string();
        Ok(turn.insert(WORKLOG, &Work { person, minutes })?)
    }
}

async fn meet_constraint(client: Client) -> Done {
    client.to::<Person>("ann").set_email("ann@example.org".into()).await?;
    match client.to::<Person>("bob").set_email("Ann@example.org".into()).await {
        Err(Error::ConstraintViolated(violation)) => assert_eq!(violation.constraint, "one_email"),
        other => other?,
    }
    Ok(())
}

#[tokio::test]
async fn the_second_person_with_one_address_is_refused() -> Done {
    let test = Service::new("team").object::<Person>().test().await?.with_ddl(DDL)?;
    meet_constraint(test.store().client()).await?;
    assert_eq!(test.sql("SELECT person FROM members", &[])?, [json!({ "person": "ann" })]);
    Ok(())
}

#[tokio::test]
async fn the_test_of_tables_passes() -> Done {
    let test = Service::new("team").object::<Person>().test().await?.with_ddl(DDL)?;

    test.to::<Person>("ann").set_email("Ann@example.org".into()).await?;
    test.to::<Person>("ann").log_work(30).await?;
    let rows = test.sql("SELECT email, minutes FROM members JOIN worklog USING (person)", &[])?;
    assert_eq!(rows, [json!({ "email": "ann@example.org", "minutes": 30 })]);
    Ok(())
}
