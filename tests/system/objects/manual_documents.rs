//! The Rust samples of docs/live/documents.md. `tests/docs` compares them with this.

use futures::StreamExt;
use leasehold_objects::{
    Client, Connection, Effects, Instance, Live, LiveDocument, MethodError, MethodResult, Object, Payload, Service,
    live, object,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

#[derive(Default, Serialize, Deserialize)]
struct Note {
    title: String,
}

#[object(live = Editor)]
impl Note {}

#[derive(Default)]
struct Editor {
    words: BTreeSet<String>,
}

impl LiveDocument for Editor {
    fn apply(&mut self, update: &[u8]) -> MethodResult {
        self.words.extend(serde_json::from_slice::<Vec<String>>(update)?);
        Ok(())
    }

    fn snapshot(&mut self) -> MethodResult<Vec<u8>> {
        Ok(serde_json::to_vec(&self.words)?)
    }

    fn is_complete(&mut self) -> bool {
        true
    }
}

#[live(document)]
impl Live for Editor {
    type Object = Note;

    async fn connect(editor: &Instance<Self>, connection: &Connection<()>) -> MethodResult {
        let snapshot = editor.model().snapshot()?;
        connection.send(snapshot);
        Ok(())
    }

    async fn message(editor: &Instance<Self>, _: &Connection<()>, update: Payload) -> MethodResult {
        editor.model().apply(update.as_bytes())?;
        editor.store(update.as_bytes());
        editor.broadcast(update); // leaves when the update is stored
        Ok(())
    }

    fn save(&mut self, note: &mut Note, _: &mut Effects<Note>) -> MethodResult {
        note.title = self.words.first().cloned().unwrap_or_default();
        Ok(())
    }
}

async fn export_note(client: &Client, key: &str) -> MethodResult<Vec<u8>> {
    let mut copy = Editor::default();
    for update in client.at(Note::KIND, key).updates().await? {
        copy.apply(&update)?;
    }
    copy.snapshot()
}

async fn import_note(client: &Client, key: &str, update: Vec<u8>) -> MethodResult {
    if update.len() > 64 << 20 {
        return Err(MethodError::rejected("TOO_LARGE", "an import may have 64 MiB"));
    }

    let import = move |editor: &Instance<Editor>| -> MethodResult {
        editor.model().apply(&update)?;
        editor.store(&update);
        editor.broadcast(update);
        Ok(())
    };
    client.live::<Editor>(key).with(import).await?
}

#[tokio::test]
async fn the_manuals_note_is_stored_exported_and_imported() -> Result<(), Box<dyn std::error::Error>> {
    let binary = |text: &str| Some(Payload::from(text.as_bytes().to_vec()));
    let test = Service::new("editor").object::<Note>().test().await?;
    let client = test.client();

    let mut ann = test.connect::<Editor>("plan", ());
    assert_eq!(ann.next().await, binary("[]"));
    for update in [r#"["tea"]"#, r#"["milk"]"#] {
        ann.send(update.as_bytes().to_vec()).await;
        assert_eq!(ann.next().await, binary(update));
    }

    test.move_shard().await;
    assert_eq!(test.connect::<Editor>("plan", ()).next().await, binary(r#"["milk","tea"]"#));

    let exported = export_note(&client, "plan").await.map_err(|error| error.to_string())?;
    import_note(&client, "copy", exported).await.map_err(|error| error.to_string())?;
    let mut bob = test.connect::<Editor>("copy", ());
    assert_eq!(bob.next().await, binary(r#"["milk","tea"]"#));

    let refusal = import_note(&client, "copy", vec![0; (64 << 20) + 1]).await.unwrap_err();
    assert!(refusal.to_string().contains("may have 64 MiB"), "{refusal}");
    bob.send(br#"["jam"]"#.to_vec()).await;
    assert_eq!(bob.next().await, binary(r#"["jam"]"#));
    Ok(())
}
