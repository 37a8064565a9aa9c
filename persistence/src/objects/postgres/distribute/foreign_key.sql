-- No trigger can end a life here, so an administrator's DELETE is refused if it would leave entries or timers behind.
ALTER TABLE leasehold_partitions.lives ADD CONSTRAINT use_shard_manager_objects_delete
FOREIGN KEY (namespace, kind, key, partition) REFERENCES leasehold_partitions.objects (namespace, kind, key, partition);
