package raft

// usage is a share of the limits for commands in flight.
type usage struct{ count, bytes int }

func (u *usage) add(other usage) {
	u.count += other.count
	u.bytes += other.bytes
}

// pendingLink is a future's place in a pendingList.
type pendingLink struct {
	sequence       uint64
	previous, next *Future
}

// pendingList has the futures of a replica's proposals in the order of their sequence numbers. Commands are almost
// always applied in that order.
type pendingList struct {
	first, last *Future
	count       int
	sequence    uint64
}

// push returns the future's new sequence number.
func (l *pendingList) push(future *Future) uint64 {
	l.sequence++
	future.link = pendingLink{sequence: l.sequence, previous: l.last}
	if l.last == nil {
		l.first = future
	} else {
		l.last.link.next = future
	}
	l.last = future
	l.count++
	return l.sequence
}

// find returns the future that has this number, or nil.
func (l *pendingList) find(sequence uint64) *Future {
	for future := l.first; future != nil && future.link.sequence <= sequence; future = future.link.next {
		if future.link.sequence == sequence {
			return future
		}
	}
	return nil
}

// take is like find, and also removes the future.
func (l *pendingList) take(sequence uint64) *Future {
	future := l.find(sequence)
	if future != nil {
		l.remove(future)
	}
	return future
}

// remove needs a future that is in the list.
func (l *pendingList) remove(future *Future) {
	link := future.link
	if link.previous == nil {
		l.first = link.next
	} else {
		link.previous.link.next = link.next
	}
	if link.next == nil {
		l.last = link.previous
	} else {
		link.next.link.previous = link.previous
	}
	future.link = pendingLink{}
	l.count--
}
