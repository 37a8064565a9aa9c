//! Which routing table is used.

use super::*;

#[tokio::test(start_paused = true)]
async fn an_older_table_of_the_same_manager_is_ignored_and_another_manager_replaces() {
    let scene = Scene::new(true, 1);
    let router = scene.ready().await;
    let tables = router.subscribe();
    let current = || {
        let table = tables.borrow().clone().unwrap();
        (table.manager, table.revision)
    };
    let rows = [
        (1, 5, (1, 5)),
        (1, 4, (1, 5)),
        (1, 5, (1, 5)),
        (1, 6, (1, 6)),
        (2, 1, (2, 1)),
        (2, 0, (2, 1)),
        (2, 3, (2, 3)),
    ];
    for (manager, revision, (in_use, at)) in rows {
        scene.tell(table(manager, revision, owned(0, 1)));
        // The older one of another process is doubted first.
        sleep(secs(15)).await;
        assert_eq!(current(), (ManagerId::from_u128(in_use), Revision(at)), "after {manager} at {revision}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_watch_that_ended_is_begun_again_and_an_absent_manager_is_not_hammered() {
    let scene = Scene::new(true, 1);
    scene.away(true);
    let router = scene.router();
    sleep(secs(3600)).await;
    assert!(router.route(&call().agent).is_none());
    scene.away(false);
    sleep(secs(6)).await;
    assert!(router.route(&call().agent).is_some(), "found without any call, by the watch");
    assert_eq!(scene.manager.asked.load(Ordering::SeqCst), 1, "nobody asked for a refresh");
}

#[tokio::test(start_paused = true)]
async fn a_second_manager_is_asked_when_the_first_is_silent() {
    let (frozen, other) = (Scene::new(false, 3_600_000), Scene::new(false, 1));
    let executors = other.executors.clone();
    let dial = move |_: &Address| Ok(Arc::clone(&executors[0]) as Arc<dyn Invoker>);
    let router = Router::new(list(&[frozen.manager, other.manager]), Arc::new(dial), RouterSettings::default());
    router.call(call(), secs(5)).await.unwrap();
}

fn in_use(router: &Router) -> Option<(ManagerId, Revision)> {
    router.subscribe().borrow().as_ref().map(|table| (table.manager, table.revision))
}

fn nobody() -> Arc<dyn ExecutorDialer> {
    Arc::new(|_: &Address| Err(CallError::unreachable("nobody")))
}

#[tokio::test(start_paused = true)]
async fn a_router_follows_a_standby_to_a_leader_it_was_not_told_of() {
    let (standby, leader) = (Scene::new(true, 1).manager, Scene::new(true, 1).manager);
    *standby.names.lock().unwrap() = Some(Address::new("leader:1").unwrap());
    leader.table.send_replace(table(7, 3, owned(1, 2)));
    let found = Arc::clone(&leader);
    let managers = Managers::over(&[Address::new("standby:1").unwrap()], move |address| {
        let manager = if address.as_str() == "leader:1" { &found } else { &standby };
        Arc::clone(manager) as Arc<dyn leasehold_rpc::manager::Manager>
    });
    let router = Router::new(managers, nobody(), RouterSettings::default());
    sleep(secs(1)).await;
    assert_eq!(in_use(&router), Some((ManagerId::from_u128(7), Revision(3))));
    leader.table.send_replace(table(7, 4, owned(2, 3)));
    sleep(Duration::from_millis(1)).await;
    assert_eq!(in_use(&router), Some((ManagerId::from_u128(7), Revision(4))), "watched there");
}

/// A leader that was replaced and goes on answering beside its successor, which is away now and then.
#[tokio::test(start_paused = true)]
async fn two_managers_that_both_answer_do_not_make_the_table_flap() {
    for streams in [true, false] {
        let (former, leader) = (Scene::new(streams, 1).manager, Scene::new(streams, 1).manager);
        former.table.send_replace(table(1, 10, owned(0, 1)));
        leader.table.send_replace(table(2, 12, owned(1, 2)));
        let router =
            Router::new(list(&[Arc::clone(&former), Arc::clone(&leader)]), nobody(), RouterSettings::default());
        sleep(secs(1)).await;
        let mut tables = router.subscribe();
        tables.borrow_and_update();
        let mut changes = Vec::new();
        for round in 0..300 {
            leader.away.store(round % 10 < 3, Ordering::SeqCst);
            former.away.store(round == 5, Ordering::SeqCst);
            router.0.tables.refresh();
            sleep(Duration::from_millis(500)).await;
            if tables.has_changed().unwrap() {
                changes.extend(tables.borrow_and_update().as_ref().map(|table| (round, table.manager)));
            }
        }
        assert!(changes.len() <= 1, "streams {streams}: {changes:?}");
        assert_eq!(in_use(&router), Some((ManagerId::from_u128(2), Revision(12))), "streams {streams}");
    }
}

/// R40: nobody is held to a world that is gone.
#[tokio::test(start_paused = true)]
async fn a_restored_stores_older_table_is_used_once_nothing_else_is_heard() {
    for streams in [true, false] {
        let scene = Scene::new(streams, 1);
        let router = Router::new(list(&[Arc::clone(&scene.manager)]), nobody(), RouterSettings::default());
        scene.tell(table(1, 10, owned(0, 5)));
        sleep(secs(1)).await;
        scene.tell(table(2, 3, owned(1, 2)));
        for _ in 0..24 {
            router.0.tables.refresh();
            sleep(Duration::from_millis(500)).await;
        }
        assert_eq!(in_use(&router), Some((ManagerId::from_u128(2), Revision(3))), "streams {streams}");
    }
}

#[test]
fn only_a_table_that_is_older_in_every_way_is_doubted() {
    let known = table(1, 10, owned(0, 5));
    let rows = [
        (table(1, 10, owned(0, 5)), Heard::Nothing),
        (table(1, 9, owned(1, 4)), Heard::Nothing),
        (table(1, 11, owned(1, 6)), Heard::News),
        (table(2, 10, owned(0, 5)), Heard::News),
        (table(2, 11, owned(0, 4)), Heard::News),
        (table(2, 9, owned(1, 6)), Heard::News),
        (table(2, 9, owned(1, 5)), Heard::Older),
        (table(2, 9, owned(1, 4)), Heard::Older),
        (table(2, 9, Route::Unassigned), Heard::Older),
    ];
    for (heard, expected) in rows {
        assert_eq!(judge(Some(&known), &heard), expected, "{heard:?}");
        assert_eq!(judge(None, &heard), Heard::News);
    }
    let mut smaller = (*table(2, 9, owned(1, 4))).clone();
    smaller.routes.push(Route::Unassigned);
    assert_eq!(judge(Some(&known), &smaller), Heard::News, "another shard count is another world");
}

/// A router that is told its cluster is not taken in by whoever answers first.
#[tokio::test(start_paused = true)]
async fn the_table_of_another_cluster_is_not_even_the_first_to_be_used_if_ours_is_named() {
    let scene = Scene::new(false, 1);
    let foreign = RoutingTable { cluster: ClusterName::new("other").unwrap(), ..(*table(2, 9, owned(1, 9))).clone() };
    scene.tell(Arc::new(foreign));
    let cluster = Some(ClusterName::new("main").unwrap());
    let router = scene.router_with(RouterSettings { cluster, ..RouterSettings::default() });
    sleep(secs(5)).await;
    assert_eq!(in_use(&router), None);
    assert!(router.not_ready().unwrap().contains("cluster.name"));
    scene.tell(table(1, 1, owned(0, 1)));
    router.call(call(), secs(5)).await.unwrap();
}

/// A machine's next tenant has its address: here another cluster's manager, whose word would send calls to strangers.
#[tokio::test(start_paused = true)]
async fn the_table_of_another_clusters_manager_is_never_used() {
    for streams in [false, true] {
        let scene = Scene::new(streams, 1);
        let router = scene.ready().await;
        let foreign =
            RoutingTable { cluster: ClusterName::new("other").unwrap(), ..(*table(2, 9, owned(1, 9))).clone() };
        scene.manager.table.send_replace(Arc::new(foreign));
        for _ in 0..30 {
            router.0.tables.refresh();
            sleep(secs(1)).await;
        }
        assert_eq!(in_use(&router), Some((ManagerId::from_u128(1), Revision(1))));
        scene.manager.table.send_replace(table(3, 2, owned(2, 2)));
        router.0.tables.refresh();
        sleep(secs(10)).await;
        assert_eq!(in_use(&router), Some((ManagerId::from_u128(3), Revision(2))));
    }
}

/// A manager that does not lead, and has kept `table`.
fn keeping(table: Option<Arc<RoutingTable>>) -> Arc<Manager> {
    let scene = Scene::new(true, 1);
    scene.away(true);
    *scene.manager.kept.lock().unwrap() = table;
    scene.manager
}

#[tokio::test(start_paused = true)]
async fn w14_without_a_leader_the_newest_stale_table_is_used_until_a_leader_sends_any() {
    let kept = |revision| Some(table(1, revision, owned(0, 5)));
    let managers = [keeping(None), keeping(kept(7)), keeping(kept(9)), keeping(kept(8))];
    let router = Router::new(list(&managers), nobody(), RouterSettings::default());
    sleep(secs(1)).await;
    assert_eq!((router.not_ready(), in_use(&router)), (None, Some((ManagerId::from_u128(1), Revision(9)))));
    assert!(router.lacks_leader() && router.routing().unwrap().1 >= secs(60));

    *managers[2].kept.lock().unwrap() = None;
    sleep(secs(30)).await;
    assert_eq!(in_use(&router).unwrap().1, Revision(9), "an older stale table is not taken");
    *managers[0].kept.lock().unwrap() = kept(10);
    sleep(secs(30)).await;
    assert_eq!(in_use(&router).unwrap().1, Revision(10));

    // After a failover that lost commits.
    managers[1].table.send_replace(table(2, 3, owned(1, 2)));
    managers[1].away.store(false, Ordering::SeqCst);
    router.0.tables.refresh();
    sleep(secs(1)).await;
    assert_eq!(in_use(&router), Some((ManagerId::from_u128(2), Revision(3))));
}

#[tokio::test(start_paused = true)]
async fn w14_a_stale_table_never_replaces_one_from_a_leader() {
    let scene = Scene::new(false, 1);
    let router = scene.ready().await;
    scene.away(true);
    *scene.manager.kept.lock().unwrap() = Some(table(2, 9, owned(1, 9)));
    sleep(secs(30)).await;
    assert_eq!(in_use(&router), Some((ManagerId::from_u128(1), Revision(1))));
}

#[tokio::test(start_paused = true)]
async fn w14_the_stale_table_of_another_cluster_is_not_used() {
    let settings = RouterSettings { cluster: Some(ClusterName::new("ours").unwrap()), ..RouterSettings::default() };
    let router = Router::new(list(&[keeping(Some(table(1, 9, owned(0, 5))))]), nobody(), settings);
    sleep(secs(30)).await;
    assert!(router.not_ready().unwrap().contains("cluster.name"));
}
