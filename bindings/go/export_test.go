package raftyard

// RequestsInFlight returns the number of requests that the library has not completed.
func RequestsInFlight(c *Cluster) int {
	c.inFlight.mutex.Lock()
	defer c.inFlight.mutex.Unlock()
	return len(c.inFlight.receivers) - len(c.inFlight.unused)
}
