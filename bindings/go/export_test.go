package raftyard

import "sync"

// RequestsInFlight returns the number of requests that the library has not completed.
func RequestsInFlight(c *Cluster) (count int) {
	for _, shard := range c.shards.all {
		shard.inFlight.mutex.Lock()
		count += len(shard.inFlight.receivers) - len(shard.inFlight.unused)
		shard.inFlight.mutex.Unlock()
	}
	return count
}

// LockOtherShards holds every lock of the shards that do not serve a group, and returns the number of those shards.
func LockOtherShards(g Group, cleanUp func(func())) (count int) {
	for _, shard := range g.host.shards.all {
		if shard == g.shard() {
			continue
		}

		for _, lock := range []sync.Locker{&shard.mutex, &shard.outbox.flushing, &shard.outbox.mutex, &shard.inFlight.mutex} {
			lock.Lock()
			cleanUp(lock.Unlock)
		}
		count++
	}
	return count
}

// BlockUntilShutdown waits as RetirePeer does on a full disk, and calls started before it waits.
func BlockUntilShutdown(node *Node, started func()) error {
	return callWithoutCgo(node.useBlocking, func() {
		started()
		<-node.lifetime.Done()
	})
}

// callWithoutCgo infers the types of C, which a test cannot name.
func callWithoutCgo[Handle, Status any](use func(func(Handle) Status) error, function func()) error {
	return use(func(Handle) (ok Status) {
		function()
		return ok
	})
}
