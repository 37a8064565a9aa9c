# ../durable_objects.py gives the socket its address, and the disk its folder.
using Workerd = import "/workerd/workerd.capnp";

const config :Workerd.Config = (
  services = [
    (name = "main", worker = .worker),
    (name = "data", disk = (writable = true)),
  ],
  sockets = [(name = "http", http = (), service = "main")],
);

const worker :Workerd.Worker = (
  modules = [(name = "worker.mjs", esModule = embed "worker.mjs")],
  compatibilityDate = "2026-12-01",
  durableObjectNamespaces = [
    (className = "Counter", uniqueKey = "counters", enableSql = true),
    (className = "Room", uniqueKey = "rooms", enableSql = true),
    (className = "LiveRoom", uniqueKey = "live-rooms", enableSql = true, preventEviction = true),
  ],
  durableObjectStorage = (localDisk = "data"),
  bindings = [
    (name = "COUNTERS", durableObjectNamespace = "Counter"),
    (name = "ROOMS", durableObjectNamespace = "Room"),
    (name = "LIVE_ROOMS", durableObjectNamespace = "LiveRoom"),
  ],
);
